//! Locks in a bucket of S3, or of a server with its API: the feature `s3` of the crate `tasklock`. Start at [`S3Config`].
//!
//! This crate stores records. The crate `tasklock-record` decides about leases, tokens, waiters and expiry.
//!
//! # Layout
//!
//! Each key is one object, `FOLDER/NAME.json`, with the record as JSON. The folder is the path of the address. The name has a
//! readable part and a hash of the key. `FOLDER/tasklock-probe-….json` serves the check at `connect`.
//!
//! No object is ever deleted, because some servers ignore the condition of a delete.
//!
//! # Protocol
//!
//! The version of a record is its `ETag`. The store's time is the header `Date` of each reply.
//!
//! 1. *Read.* `GetObject`. Only the code `NoSuchKey` means that there is no record. S3 may answer `AccessDenied` instead, unless
//!    the client may list the whole bucket. A list of this one name then decides.
//! 2. *Create.* `PutObject` with `If-None-Match: *`.
//! 3. *Replace.* `PutObject` with `If-Match`. For both writes, the statuses 409 and 412 are conflicts.
//! 4. *List.* `ListObjectsV2`, and a read of each object.
//! 5. *Connect.* A replace of the probe must succeed, and a second create and a stale replace must fail. If that check fails,
//!    the client repeats it with the other form of the `ETag`, with or without quotes, and keeps the form that has passed.
//!
//! Each write has a signed `Content-MD5`, and is sent once; with `queue=off`, once more after the status 429. A read has three attempts.
//!
//! # Cost
//!
//! | operation | requests |
//! |---|---|
//! | acquire a free lock | 1 write with a cached record; otherwise 1 read more; for a new key, 1 read and 2 writes |
//! | renew, release | 1 write each |
//! | poll, inspect, read a value | 1 read |
//! | list locks | 1 list for each 100 keys that were ever used, and 1 read for each of them |
//!
//! # Failure modes
//!
//! - *A write gets no reply, or a status of 500 or more*: its outcome is unknown, and the backend reads the record.
//! - *The server ignores conditions*: `connect` fails. It cannot find a server that ignores them only during its own faults.
//! - *An object is deleted or restored*, for example by a lifecycle rule: two processes can hold its lock, and its value is lost.
//! - *The bucket is replicated*: two sites can grant one lock. All clients must use one site.
//! - *The endpoint is the bucket's own host*: the client locks in another folder. `connect` warns, or fails if other clients use
//!   the usual folder.
//! - *The source of temporary keys is slow or fails*: requests use the last keys for four minutes.

mod backend;
mod config;
mod connection;
mod error;
mod layout;
mod protocol;

pub use crate::{
    backend::{S3Lock, S3Store},
    config::{AddressingStyle, S3Config},
};

/// The checks that the targets in `fuzz/` call.
#[cfg(any(test, fuzzing))]
pub mod fuzz {
    pub use crate::error::fuzz as refusal;
    pub use crate::protocol::lifecycle::fuzz as lifecycle;
    pub use crate::protocol::unsafe_servers::fuzz as server_name;
}
