//! Locks in a DynamoDB table: the feature `dynamodb` of the crate `tasklock`.
//!
//! # Layout
//!
//! Each lock is one item. A release does not delete the item, because it keeps the last token.
//!
//! | attribute | content |
//! |---|---|
//! | `pk` (S) | prefix and key |
//! | `own` (S) | lease ID of the holder; absent if the lock is free |
//! | `hb` (N) | number of writes by holders; is never reset |
//! | `ld` (N) | ttl in milliseconds; absent if the lease never expires |
//! | `tok` (N) | last fencing token |
//! | `gone`, `gone_before` (SS) | withdrawn lease IDs: those of the quarter-hour `gone_at`, and earlier ones |
//! | `gone_at` (N) | quarter-hour of the last withdrawal |
//! | `holder` (M) | name, host, pid, application and time of the last holder, and its stamp |
//! | `st`, `wt` (N), in `holder` | the *stamp*: the second of the last grant or renewal, by DynamoDB's clock and by the holder's |
//! | `fmt` (N) | format: 1 |
//! | `purge_at` (N) | time of deletion by DynamoDB: 30 days after the last use; the year 9999 if the lease never expires |
//!
//! The readers or permit holders of a lock are the *members* of a *group*. The attributes above describe it as one
//! holder, and these describe its members:
//!
//! | attribute | content |
//! |---|---|
//! | `grp` (S) | a random group ID, which also stands in for the lease ID in `own`. The group exists only while both are equal. |
//! | `gm` (S) | `shared` or `permit` |
//! | `gt` (N) | the token at the start of the group |
//! | `hs` (M) | one entry per member, keyed by `m` plus its lease ID: its write count `b`, its ttl `ld` or 0, the fields of `holder` with its own stamp |
//! | `ht` (M) | for each member: its token, or 0 for `gt` |
//! | `ww` (N), `wr` (S) | the time in microseconds until which a waiting writer keeps new members and other waiting writers out, and its lease ID |
//!
//! A value attached to a lock is a separate item. Its key is the key of the lock, the character U+0001 and `value`.
//!
//! | attribute | content |
//! |---|---|
//! | `val` (S) | the value; absent if it was deleted |
//! | `ends_at` (N) | time when the value expires, in microseconds since 1970; the year 9999 if it never expires |
//! | `rev` (S) | 128 random bits that identify the last write |
//! | `fmt` (N) | format: 1 |
//! | `purge_at` (N) | time of deletion by DynamoDB: 30 days after the last write; the year 9999 if the value never expires |
//!
//! # Protocol
//!
//! Each step is a conditional write.
//!
//! 1. *Acquire.* Condition: there is no `own`, and the lease ID is not withdrawn. The write sets `own` and raises `hb`
//!    and `tok`.
//! 2. *Wait.* DynamoDB cannot notify waiters, so they poll with consistent reads.
//! 3. *Replace a dead holder.* A holder is dead if its [stamp](#stamps) has expired, or if a waiter has seen `own` and
//!    `hb` unchanged for the holder's ttl, by its own clock. The write of step 1 then requires that both are still
//!    unchanged. If `purge_at` shows that the last renewal is older than the ttl, the holder is *overdue*. This is only
//!    a hint that the holder is worth watching.
//! 4. *Renew.* Condition: `own` is the lease ID, and `tok` is the token of the grant. The write raises `hb` and the
//!    stamp. The ID alone is not enough, because a late copy of an attempt can get the lock again after other holders.
//! 5. *Release.* The condition is that of step 4, and the write removes `own`. If the lease ID has a later grant, a
//!    second write ends that grant, and the release reports a lost lock.
//! 6. *Retry after a lost reply.* The condition fails, and the reply shows the caller's own lease ID. The lease counts
//!    from before the first attempt.
//! 7. *Withdraw an attempt that may still arrive.* The first write adds its lease ID to `gone`. It fails if the
//!    quarter-hour already has a withdrawal; then a second write adds the ID. If the attempt has the lock, one more
//!    write releases it. Withdrawals are remembered for at least 15 minutes by the clients' clocks; AWS accepts a
//!    signed request for 5.
//! 8. *Several locks.* One transaction has the writes of step 1. Its reply lacks the tokens, so they are read.
//! 9. *Change a value.* A consistent read returns the value, and the client checks the condition of the caller. The
//!    write requires that `rev` has not changed since the read. Otherwise, the client repeats both.
//! 10. *Set a value as the holder.* One transaction has the write of step 4 and the write of the value.
//! 11. *List locks.* Consistent scans read 500 items each, and return the keys of items with `own`.
//! 12. *Transfer.* A consistent read returns the holder and DynamoDB's time. Condition: `own`, `tok` and `hb` are
//!     unchanged. The write sets `own`, `ld` and `holder`, and raises `hb` and `tok`. It writes a stamp.
//! 13. *Claim the next turn.* An exclusive waiter *marks* the item with `ww` and `wr` once it has seen one owner, and no
//!     other, for 5 s, with two new grants. Another owner or a free lock restarts that count. The waiter then polls at
//!     least every 1.3 s, and repeats the mark until a minute after the last such grant. Unless the request is a try,
//!     step 1 requires that no other lease ID has a mark that ends within the next 8 s. A later end comes from a wrong
//!     clock. This holds only if `holder` has a stamp, so the mark of a writer behind readers blocks no other writer,
//!     except after a downgrade. Each exclusive grant removes the mark.
//!
//! A group member chooses its write based on the last item that its client has seen. If the condition fails, DynamoDB
//! returns the current item, and the member chooses again.
//!
//! | step | condition | change |
//! |---|---|---|
//! | open | as in steps 1 and 3; no writer waits | as in step 1, with a new group ID and one member |
//! | join | the group exists, has the mode, and has room; no writer waits; the lease ID is new and not withdrawn | adds the member; raises `tok` and `hb` |
//! | renew | the lease ID is a member, with the token of its grant | raises its `b`, its stamp, and `hb` |
//! | leave | the lease ID is a member with this token, as in step 5, and the client knew correctly whether it is the last member | removes the member; the last member removes `own` and the group |
//! | downgrade | `own` is the lease ID | a new group ID, with this one member; raises `hb` |
//! | wait as a writer | the lock is held | sets `ww` to 4 s from now |
//!
//! `ld` never decreases while a group exists. A member is dead if its stamp has expired, or if a client has seen its
//! `b` and its token unchanged for its ttl. A join or a renewal also removes dead members, on condition that they are
//! still unchanged. If all members are dead, step 3 replaces the group.
//!
//! ## Stamps
//!
//! A short-lived process cannot observe a holder for a whole ttl, so each grant and renewal stores a timestamp, the
//! *stamp*:
//!
//! 1. `st` is the last header `Date`, plus 1 s for its resolution, that reply's round trip, and the time since. Before
//!    the first reply, the wall clock is used instead. After an idle hour, a grant uses the earlier of this estimate
//!    and the wall clock.
//! 2. A holder is dead if two clocks agree that its ttl and a margin of 5 s have passed: the `Date` of a reply since
//!    `st`, and the client's clock since `wt`. In a group, only the stamps of the members count.
//! 3. A renewal or downgrade requires that neither stored time is later than its own, because it may arrive late. If
//!    that check fails, the holder writes again with at least the stored times.
//! 4. The holder checks the stamp against the reply, as its clocks may have stopped. If `Date` + 1 s is later than
//!    `st`, the lease is shorter by that lag. The holder writes again if the lag exceeds 30 % of the ttl, or the round
//!    trip plus 1 s. Until then, a grant is provisional.
//! 5. A reply without a `Date` confirms no stamp. The holder then writes the year 9999 as `st`, so no stamp ends this
//!    lease.
//!
//! A stored lease may lack a stamp, and then ends only by observation. A parked lock may instead have `nt` in `holder`, whose
//! `s` and `c` stand for `st` and `wt` as long as its `b` equals `hb`. In an entry of `hs`, `nt` is ignored.
//!
//! ## Limits of a claim
//!
//! A poll that finds the lock free restarts the 5 s of step 13, even if the loop then wins the race. So behind holds of
//! a few round trips, the wait can last a minute or more.
//!
//! A claim ends when its waiter has the lock or gives up, or 4 s after that waiter has died. Meanwhile, other waiters
//! and readers may find the free lock held. An exclusive try gets it, unless a task of its own locker waits before it.
//! A wrong clock makes a claim longer, shorter or void. If the waiter dies and its clock was far ahead, readers and
//! permits wait until that time, or until the next exclusive grant.
//!
//! # Cost
//!
//! Prices are per million operations, on demand in us-east-1 as of November 2024. Each additional KB of key or value
//! costs one more write.
//!
//! | operation | requests | US$ |
//! |---|---|---|
//! | acquire, renew or release; the first attempt at a held lock | 1 write | 0.63 |
//! | replace a holder whose stamp has expired | 2 writes | 1.25 |
//! | repair a stamp, for example after the process was frozen | 1 more write | 0.63 |
//! | acquire or release a reader or permit, after another process's change | usually 2 writes | 1.25 |
//! | wait as a writer for readers or permits, or behind an owner that loops | 1 more write every 2 to 3 s; one per poll if that owner ignores the mark | 0.63 |
//! | each further poll; `inspect`; read a value | 1 consistent read | 0.13 |
//! | wait for a task of the same process | none in the first 10 s | 0 |
//! | withdraw an unanswered attempt | 1 to 3 writes | 0.63 to 1.88 |
//! | acquire *n* locks together, up to 100 | *n* writes at double price, *n* reads | 1.38 *n* |
//! | park a lock; renew, resume or release a ticket | 1 or 2 consistent reads, 1 write | 0.75 to 0.88 |
//! | change a value | 1 consistent read, 1 write | 0.75 |
//! | run a job with `once`, after its first run | 6 writes, 9 consistent reads | 4.88 |
//! | the same on ten instances | each instance that does not run the job also polls, acquires and releases the lock | 35 to 50 |
//! | `connect` | 1 read, 1 rejected write | 0.69 |
//! | `guard.set_value` | 2 writes at double price | 2.50 |
//! | list the held locks | 1 read per 4 KB of the table, and per held lock | 0.13 per read |
//! | `ping` | 1 read | 0.06 |
//!
//! With `no_wait()` or `retry(RetryPolicy::fixed(Duration::from_secs(30)))`, an instance that does not run a job writes
//! only once. With `no_wait()`, it does not take over if that run fails. With the slow polls, it takes over up to 30 s
//! later.
//!
//! A waiter polls within 50 ms after the holder changes, and then backs off. Waiters poll even for a permit that their
//! own process holds, so for many short calls within one process, add a `tokio::sync::Semaphore`.
//!
//! Each member of a group adds about 180 bytes to the item, and each write is billed for all of it. If 100 members
//! renew every 10 s, they use a fifth of an item's limit of 1,000 units per second.
//!
//! An item also keeps the lease IDs that were withdrawn during an incident, which can make each write cost more. They
//! stay until withdrawals in two later quarter-hours replace them, or until the unused item is deleted.
//!
//! # Failure modes
//!
//! The manual's page "DynamoDB" has the main ones.
//!
//! - *A renewal gets no answer*: the client retries it after an eighth of the ttl, at most 4 s. `connect` and reads
//!   make four attempts.
//! - *A connection is dead*: after a request without a reply, the client drops all idle connections, unless you
//!   supplied the client.
//! - *AWS rejects the date of a signature*: the client signs the request again, up to three times. Then the error names
//!   the clock.
//! - *A holder dies*: from 8 s after its ttl, the first attempt of any process replaces it. Until then, `inspect` sets
//!   `Holder::overdue`, and `remaining` has the rest of that time. Slow round trips of the holder, clock skew between
//!   clients, or up to 5 s between DynamoDB's servers, delay the takeover by the same amount.
//! - *A holder without a stamp dies*: a process must watch it for its ttl, for which `take_over` extends a shorter
//!   `wait`.
//! - *A proxy or an emulator sends a wrong `Date`, or none*: a dead holder may stay until a process has watched it for
//!   its ttl.
//! - *The header `Date` is wrong by more than 5 s, and the clock of a client is wrong, too*: a stamp can end
//!   any lease before its deadline, also an exclusive one. The next holder has a higher token.
//! - *A process dies while its attempt is in flight*: the lock may stay taken for one ttl, without a holder.
//! - *An item is deleted*: its holder loses the lock at the next renewal.
//! - *The table is deleted*: holders lose their locks at their deadline. New tokens start at the clock and are higher,
//!   unless the clock is wrong by more than the age of the table.
//! - *Clocks differ*: a value expires earlier or later by the difference between the clocks of its writer and its
//!   reader. A skew of 30 days could lower a token or delete a held lock. The SDK corrects the date of
//!   a signature, so AWS does not reject such a client. `connect` and `doctor` warn of a skew of more than 5 minutes.
//! - *A refresh of credentials fails*: calls use the old credentials. Once those have expired, it is an outage, which
//!   ends as soon as their source works.

mod backend;
mod config;
mod connection;
mod error;
mod layout;
mod protocol;

pub use aws_sdk_dynamodb;

pub use crate::{backend::DynamoLock, config::DynamoBuilder, error::DynamoError};

/// The checks that the targets in `fuzz/` call.
#[cfg(any(test, fuzzing))]
pub mod fuzz {
    pub use crate::layout::lock::fuzz as item;
}
