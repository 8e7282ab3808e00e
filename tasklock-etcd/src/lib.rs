//! Locks in the keys of an etcd cluster: the feature `etcd` of the crate `tasklock`.
//!
//! This crate is an adapter for `tasklock::record`, which has the rules for holders, waiters and expiry.
//!
//! # Layout
//!
//! Each lock is one key of etcd: the folder, by default `/tasklock/`, and then the whole key of the lock. Its value is
//! the record, one line of JSON. The key has no lease of etcd, because the end of that lease would delete the last
//! fencing token.
//!
//! # Protocol
//!
//! The client speaks gRPC over one HTTP/2 connection to one member. Each request demands that the member has a leader.
//!
//! 1. *Read.* A linearizable `Range`.
//! 2. *Write and delete.* One `Txn` compares the key's revision and value. It then writes, or returns the present
//!    record. The revision alone would not be enough: a cluster that is restored from a snapshot uses revisions again.
//! 3. *Watch.* One stream for each key, from the cluster's revision at the last read or write. The key's own revision
//!    may be compacted long ago. Watches take at most half of the streams that the server allows.
//! 4. *Time.* gRPC has no clock. The client takes the header `Date` of `GET /version`, on a connection of its own.
//! 5. *Choice of a member.* If a request fails, is dropped or has no reply for 500 ms, a background task tests the
//!    member with a linearizable read. Every 250 ms it also connects to one more address. The first member that
//!    completes the read is used. While a watch is open, the task also tests the member every 5 s.
//! 6. *Login.* Each connection logs in once, after its test. So a slow member keeps its connection, and the concurrent
//!    attempts at other members cost no login. If etcd rejects the token later, the client opens a new connection.
//! 7. *Choice of a cluster.* `connect` requests the cluster ID from all addresses of all hosts. It decides when most of
//!    them agree, or after 500 ms if all answers agree. From then on, a reply with another ID is a failure of its
//!    member.
//!
//! The client repeats a write only if it was not sent, or if etcd has refused it before proposing or applying it.
//!
//! # Cost
//!
//! Each read or write of a record is one request. Each process also sends these:
//!
//! | purpose | requests |
//! |---|---|
//! | choose the cluster, without `cluster_id` | at `connect`, 1 connection to each address of each host |
//! | read the store's time | 1 `GET /version` on a new connection, about once a minute while locks are in use |
//! | detect an unresponsive member | 1 read every 5 s while any task waits |
//!
//! # Failure modes
//!
//! The manual's page "etcd" has the main ones.
//!
//! - *A member is down, unresponsive or without a majority*: a write in flight has an unknown outcome.
//! - *The database is full*: etcd may apply the write that exceeds the quota, and still report an error. Locks can
//!   still be inspected.
//! - *A proxy or the server limits the streams of a connection*: waiters beyond half of that limit poll.
//!
//! | finding of `tasklock doctor` | fix |
//! |---|---|
//! | the `NOSPACE` alarm | Run `etcdctl compact REVISION`, `etcdctl defrag --cluster` and `etcdctl alarm disarm`. |
//! | database at 80 % of its quota | Compact and defragment, or raise `--quota-backend-bytes`. |
//! | 5,000 revisions without any compaction | Set `--auto-compaction-retention=1h`. |
//! | a host that fails, or belongs to another cluster | Repair the member, or correct the address. |
//! | no `Date` from `GET /version` | Let HTTP/1.0 reach the client port, or set `http_port`. |
//! | no write permission | Grant `readwrite` on the folder. |
//!
//! `doctor` reads the quota from `/metrics`, and also the size if only root may see a member's status. Without that
//! endpoint, it marks the check with `??`.

mod backend;
mod config;
mod connection;
mod error;
mod layout;
mod protocol;

pub use crate::{
    backend::{EtcdLock, EtcdStore},
    config::EtcdConfig,
    protocol::EtcdVersion,
};

/// The checks that the targets in `fuzz/` call.
#[cfg(any(test, fuzzing))]
pub mod fuzz {
    pub use crate::connection::grpc::fuzz as stream;
    pub use crate::connection::socket::fuzz as web_page;
}
