//! Locks in the Leases of a Kubernetes namespace: the feature `kubernetes` of the crate `tasklock`.
//!
//! This crate is an adapter for [`tasklock_record`], which has the algorithm.
//!
//! # Layout
//!
//! Each key has one Lease of `coordination.k8s.io/v1`. Its name is [`name_of`](tasklock_record::name_of) the key, or an
//! [exact name](KubernetesConfig::exact_name). A write keeps all fields that this table lacks.
//!
//! | field | content |
//! |---|---|
//! | annotation `tasklock/record` | the record |
//! | label `tasklock/name` | `hashed` or `exact` |
//! | `holderIdentity` | name and lease ID of the first holder; absent if the lock is free |
//! | `leaseDurationSeconds` | the longest ttl, rounded up, plus 1: client-go sees no difference between renewals in one second |
//! | `renewTime` | the writer's time at the last change of the holders |
//! | `acquireTime`, `leaseTransitions` | the time of the last new `holderIdentity`, and the number of them |
//!
//! # Protocol
//!
//! 1. *Read.* A GET without `resourceVersion`, which no cache answers. The header `Date` is the store's time.
//! 2. *Create.* A POST. A Role with `resourceNames` permits no POST, so a PUT without a version follows a refusal.
//! 3. *Replace.* A PUT with `resourceVersion` and `uid`. Without `uid`, the PUT would create a deleted Lease again.
//! 4. *Delete.* A DELETE with both as preconditions. Only Leases with the label `hashed` are deleted.
//! 5. *Wait.* A watch of one name. If the server no longer has the version, the watch begins at the present. After 4 s
//!    without an event, a read checks that the watch has missed nothing.
//! 6. *Share with client-go.* If `holderIdentity` does not match the record, another program has written it, and it
//!    overrides the holders of the record. The spec stays untouched until that holder has released the Lease, or is
//!    removed.
//!
//! # Cost
//!
//! Each step is one request. `connect` needs a read and a dry run of a write. Each watch has a connection of its own.
//!
//! # Failure modes
//!
//! The manual's page "Kubernetes" has the main ones.
//!
//! - *The namespace does not exist*: `connect` fails.
//! - *An admission webhook rejects or delays writes*: `connect` warns, and the client can still inspect locks.
//! - *The API server starts*: it refuses all users until it has read the Roles. The error is temporary unless `/readyz`
//!   succeeds.
//! - *Credentials expire*: the client reads the kubeconfig again, and runs its login program in the background. It
//!   stays with its first context and server, because another cluster has other locks.
//! - *Connections go silent*: a waiter notices within 6 s. The client opens new connections, with the credentials that
//!   it has. It sends a release a second time after 500 ms, on a new connection.
//! - *The server throttles*: the client pauses as `Retry-After` demands. Renewals and releases pause for at most 3 s.

mod backend;
mod config;
mod connection;
mod error;
mod layout;
mod protocol;

pub use crate::{
    backend::{KubernetesLock, KubernetesStore},
    config::KubernetesConfig,
};

/// The checks that the targets in `fuzz/` call.
#[cfg(any(test, fuzzing))]
pub mod fuzz {
    pub use crate::layout::fuzz as lease;
}
