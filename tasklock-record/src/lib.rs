//! Locks in any store that can write on condition of a version: the feature `record` of the crate `tasklock`. The
//! backends for Kubernetes, S3, MySQL and etcd are adapters of this crate. For a store of your own, implement
//! [`RecordStore`].
//!
//! # Layout
//!
//! Each key has one [`Record`]: a JSON object. Times count microseconds since 1970, by the store's clock.
//!
//! | field | content |
//! |---|---|
//! | `format` | 1 |
//! | `key` | prefix and key |
//! | `write`, `written` | 128 random bits, and the time of the last write |
//! | `earlier` | the random bits of up to 8 earlier writes; optional |
//! | `token` | the highest fencing token that was granted or reserved |
//! | `holders` | for each: lease ID, owner, mode, kind, token, number of renewals, ttl, times of grant and expiry |
//! | `waiters` | for each, in order: lease ID, owner, mode, time of its last write |
//! | `value` | the value beside the lock, and its expiry |
//!
//! # Protocol
//!
//! Each step takes a record, applies a pure function, and writes if the version is unchanged. After a conflict, it
//! begins again. A seeded simulation with lost, late and repeated writes fails without any one of the rules 1 to 9.
//!
//! 1. *A lease expires by the store's time.* The writer stores the latest time that the store's clock can show, plus
//!    the ttl. A reader removes the lease when the earliest such time has passed that expiry by the
//!    [margin](RecordOptions::clock_margin). So a new process can replace a dead holder at its first attempt.
//! 2. *A lease also expires by observation*: this process has seen no renewal for a whole ttl. That compares no clocks.
//! 3. *Each write has a random ID*, so that no old version is ever valid again.
//! 4. *A withdrawal always writes.* The new version makes an attempt that is still in flight fail.
//! 5. *A reply without a write needs a fresh read.* A cached record is only the base of a write.
//! 6. *A token is at least the store's time*, so that tokens rise after a record was deleted.
//! 7. *A create grants nothing.* A late create would grant an old token.
//! 8. *A release never deletes.* A sweep deletes records after an hour without a holder, waiter or value, on condition
//!    of their version. The value of the key `tasklock\nsweep` says that a client has swept lately.
//! 9. *Waiters write rarely*: to enqueue, to acquire, to dequeue, and once a minute. Each write can conflict with a
//!    renewal. The first waiter gets a provisional grant, and loses its position if it does not confirm the grant
//!    within 3 s.
//! 10. *The steps of one process for one key share one write.* After a conflict, renewals repeat at once, and other
//!     steps pause. A step fails after 8 conflicts in a row that have left the record unchanged. A process that is
//!     never idle pauses after 8 successful writes, for two round trips and at most 500 ms, so that other processes
//!     can write.
//! 11. *A conflict may be the reply to a second copy of a write.* If the record then has the ID of that write, the
//!     steps keep their replies, and are not applied again.
//!
//! # Cost
//!
//! | operation | requests |
//! |---|---|
//! | acquire a free lock that this process used last | 1 write |
//! | acquire a free lock after another process | 1 read and 1 write; 1 more write if the cached record is stale |
//! | acquire a new key | 1 read and 2 writes |
//! | renew, release, or change a value | 1 write; up to 2 more requests after another process's write |
//! | inspect a lock, or read a value | 1 read |
//! | wait, with notifications | 1 write per minute; 1 read and a new watch every ttl, or 30 s if shorter |
//! | wait, with polling | 1 write per minute; 1 read per second, up to 40 under contention |
//!
//! Each process that acquires locks reads the key of the sweep once an hour. A short CLI run reads it on exit, and a
//! recently started service at `shutdown()`. Such a sweep takes at most 1 s, and a later run continues it.
//! `Locker::sweep` deletes the idle records of every prefix, and fails if the store reports no time.
//!
//! # Failure modes
//!
//! The manual's page "Stores for leaders and jobs" has the main ones.
//!
//! - *The holder dies*: a new process gets the lock up to 2 s after the ttl and the margin, because most stores report
//!   whole seconds. Values may expire as late. `tasklock run --try` waits for the rest of the margin, and
//!   `tasklock who` includes it in the expiry.
//! - *A waiter dies*: it delays the next waiter by 3 s, or leaves the queue after 3 minutes.
//! - *The store reports no time*: a new process must watch a dead holder for one ttl, and the CLI waits for that.
//!   Values expire by the clients' clocks.
//! - *The store's clock jumps ahead by more than the margin*: a lease can end before its holder's deadline. The next
//!   holder has a higher token.
//! - *The store's clock falls back*: a lease from before seems to last too long. It counts as overdue, and ends by
//!   observation. `--try` waits for that, as does a try with `take_over`.
//! - *A proxy repeats a create after more than an hour*, when the sweep has deleted the record: on a store whose
//!   version is the content or the write ID, an equally late write can then succeed, with an old token.
//! - *A proxy repeats a write after more than 8 later writes*: the step is applied again. A release may then report a lost
//!   lock. A break or a change of a value may report that it had no effect, although it had one.
//!
// `tests/src/pages.rs` runs the example, because it needs the crate `tasklock`.
#![cfg_attr(not(doctest), doc = include_str!("example.markdown"))]
// On docs.rs, each item shows the features that it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod backend;
mod clock;
mod name;
mod options;
mod protocol;
mod record;
mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use crate::{
    backend::RecordLock,
    name::{name_of, name_prefix},
    options::RecordOptions,
    record::{Lease, Record},
    store::{Page, RecordStore, Reply, StoreTime, Stored, Write},
};

/// The checks that the targets in `fuzz/` call.
#[cfg(any(test, fuzzing))]
pub mod fuzz {
    pub use crate::protocol::locks::fuzz as record;
}
