//! Everything for authors of backends. Begin with the trait [`AsyncLock`].

pub(crate) mod async_lock;
pub(crate) mod capabilities;
pub(crate) mod checkup;
pub(crate) mod erased;
pub(crate) mod lock_list;
pub(crate) mod losses;
pub(crate) mod offline;
pub(crate) mod pool_store;
pub(crate) mod request;
pub(crate) mod sweep;
pub(crate) mod transfer;
pub(crate) mod value_store;
pub(crate) mod withdrawn;

pub use self::{
    async_lock::{AcquireAll, AsyncLock, Extensions, Revoke},
    capabilities::{Capabilities, Expiry},
    checkup::{Advice, Checkup, Findings, Unchecked},
    lock_list::{Keys, LockList},
    losses::Losses,
    pool_store::{Page, PoolChange, PoolStore},
    request::{
        AcquireAllReply, AcquireReply, BoxFuture, Busy, Claim, Event, Grant, Intent, ReleaseReply, RenewReply, Request,
        ReservedTokens, StepResult, Validity, WaitReply,
    },
    sweep::Sweep,
    transfer::{Transfer, TransferReply},
    value_store::{ValueChange, ValueStore},
    withdrawn::Withdrawn,
};
pub use crate::{
    error::backend_error::{Applied, BackendError},
    model::{
        lease_id::LeaseId,
        mode::{Choice, Mode},
    },
    runtime::clock::{Clock, Mono, wall_micros},
};
