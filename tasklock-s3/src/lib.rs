//! Locks in a bucket of S3, or of a server with its API: the feature `s3` of the crate `tasklock`. Start at
//! [`S3Config`].
//!
//! This crate stores records. The crate `tasklock-record` decides about leases, tokens, waiters and expiry.
//!
//! # Layout
//!
//! Each key is one object, `FOLDER/NAME.json`, with the record as JSON. The folder is the path of the address. The name
//! has a readable part and a hash of the key. `FOLDER/tasklock-probe-….json` serves the check at `connect`.
//!
//! No object is ever deleted, because some servers ignore the condition of a delete.
//!
//! # Protocol
//!
//! The version of a record is its `ETag`. The store's time is the header `Date` of each reply.
//!
//! 1. *Read.* `GetObject`. Only the code `NoSuchKey` means that there is no record. S3 may answer `AccessDenied`
//!    instead, unless the client may list the whole bucket. A list of this one name then decides.
//! 2. *Create.* `PutObject` with `If-None-Match: *`.
//! 3. *Replace.* `PutObject` with `If-Match`. For both writes, the statuses 409 and 412 are conflicts.
//! 4. *List.* `ListObjectsV2`, and a read of each object.
//! 5. *Connect.* A replace of the probe must succeed, and a second create and a stale replace must fail. If that check
//!    fails, the client repeats it with the other form of the `ETag`, with or without quotes, and keeps the form that
//!    has passed.
//!
//! Each write has a signed `Content-MD5`, and is sent once; with `queue=off`, once more after the status 429. If the
//! first attempt of an acquisition gets no reply for 3 s on an idle connection, a copy of its write follows on a new
//! one. A failed copy is repeated while the first write is unanswered. A read has three attempts.
//!
//! # Cost
//!
//! Each read of a record is one `GET`, and each write one `PUT`. `connect` makes 2 `GET` and 3 `PUT` requests, plus one
//! of each in a new folder. If the server throttles or many clients start at once, it uses up to 32 more probe objects.
//! Listing locks takes one list request per 100 objects, and a `GET` for each object.
//!
//! # Failure modes
//!
//! The manual's page "S3" has the main ones.
//!
//! - *A write gets no reply, or a status of 500 or more*: its outcome is unknown, and the backend reads the record.
//! - *The server ignores conditions only during its own faults*: `connect` cannot find that.
//! - *The server rejects all conditional writes*: `connect` fails.
//! - *The source of temporary keys is slow or fails*: the client warns, and uses the last keys for four minutes. After
//!   that, it is an outage.

// On docs.rs, each item shows the features that it needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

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
