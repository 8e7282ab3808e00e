//! Locks in a majority of several independent servers.
//!
//! The manual's page "Redis quorum" describes the setup and the main failure modes.
//!
//! # Layout
//!
//! Each server (node) has these keys. The braces keep the keys of a lock together.
//!
//! | key | value | expires |
//! |---|---|---|
//! | `{prefix:name}:1:vote` | `lease_id ballot since names`: the holder that this node votes for | with the lease |
//! | `{prefix:name}:1:ballots` | the *counter*, which is the highest ballot that was voted for or ended, and the highest ballot that was held and has ended | an hour after the last use; later if the counter is ahead of the clock |
//! | `{prefix:name}:1:waiters` | sorted set: waiters by their first ballot | 60 s after the last request |
//! | `{prefix:name}:1:next` | the lease ID for which the vote is reserved; for a mend (see *Renew*), `lease_id counter run_id` | after 0.5 s |
//! | `tasklock:1:boot` | the *boot mark* `run_id max_ttl since floor`: the `run_id` of the server that wrote the mark, the highest `max_ttl` received, the start of the quarantine (0: none), and the lowest counter | never |
//!
//! # Protocol
//!
//! `scripts/quorum.lua` carries out every step at a node. The client sends each request to all nodes at once, and stops
//! waiting as soon as the replies decide the outcome. It waits for slow nodes for a twentieth of the ttl, but at least
//! 100 ms and at most a quarter of the ttl. Calls that are still in flight continue in the background.
//!
//! 1. **Choose a ballot.** This number is the highest ballot seen plus one, or the client's time in µs, whichever is
//!    higher. The ballot is the fencing token.
//! 2. **Vote.** A node votes if it is not in quarantine, has no other vote for this lock, and the ballot is above its
//!    counter. A repeated request with the same lease ID and ballot returns the same vote. If only the counter was too
//!    high, the client tries a higher ballot in the same attempt.
//! 3. **Count.** Only votes for exactly this ballot count. The ttl counts from before the requests were sent.
//! 4. **Fail.** Without a majority, all nodes that may have voted end their votes. If a majority has replied, the lock
//!    is busy. Otherwise, it is an outage.
//! 5. **Release.** The client retries the release at unavailable nodes until their votes have expired. A release ends
//!    its ballot and all lower ballots of its lease ID, so a request that arrives later has no effect.
//! 6. **Renew.** A node extends its vote if the lease ID and the ballot match. A node that missed the acquisition votes
//!    now.
//!    - With a majority, the client *mends* nodes that have lost their vote. It first checks that the majority still
//!      exists, after these nodes have reported their counters. They then vote below their counter, unless they may
//!      have voted since, or the ballot has ended. Meanwhile they reserve their votes, so that the failed attempts of
//!      other clients do not prevent the mend.
//!    - Without a majority, the lease is lost if another client could have a majority. If nodes are unresponsive, the
//!      holder relies on its deadline.
//! 7. **Quarantine.** A node may have lost votes if its boot mark is missing or has another `run_id`. It then votes
//!    again after `max_ttl`, and its counters start at its clock. Until then, it cannot say whether a released lease
//!    had its vote.
//! 8. **Wait.** Waiters poll, with growing backoffs. A release notifies the longest waiter, and the node reserves its
//!    vote for that waiter. Therefore no client can keep a lock by acquiring it again and again. The waiter polls when
//!    a majority has notified it, or 20 ms after the first node. After split votes, the backoffs are short and random.
//! 9. **Revoke.** Each node ends its vote and then publishes lease ID and ballot to all clients. The holder loses its
//!    lease when a majority has published them, or at the next renewal.
//!
//! **Counters expire**, because ballots follow the clock. Each node keeps a floor, half an hour to an hour behind its
//! clock, and rejects ballots below it. A counter expires only when the floor is above it.
//!
//! # Cost
//!
//! Acquiring, releasing, ending a wait, or renewing up to 64 leases sends one request to every node in parallel. A
//! failed try sends a second request to withdraw its votes. An acquisition also needs a second request if its ballot is
//! too low: if another client's clock is ahead, or this client's is half an hour behind. Each process opens two
//! connections to each node.
//!
//! # Failure modes
//!
//! | event | effect |
//! |---|---|
//! | The clocks of a majority jump forward. | Votes and quarantines end too early. Two holders are possible; the later one has the higher token. |
//! | A node loses its data, and the clock of a client was ahead of the node's by more than `max_ttl` and the downtime. | Tokens may fall, unless the nodes are durable. |
//! | A node misses a release. | The client resends up to 4096 such releases later. Other stale votes expire, and do not block the next holder. |
//! | A node is slow. | The client never waits for it longer than `timeout`. A node that is over 1 s behind gets no requests until it catches up. |
//! | The address lists a node twice. | `connect` fails. |

mod acquisitions;
mod ballots;
mod connect;
mod extensions;
mod format;
mod lock;
mod node;
mod renewals;
mod revocations;
mod round;
mod tally;
mod waiters;

pub use crate::{backend::quorum::lock::QuorumLock, config::quorum::QuorumConfig};
