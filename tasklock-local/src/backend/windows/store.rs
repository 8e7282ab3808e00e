//! The [`Store`] behind `file:` on Windows. It knows the leases of this process by their lease ID.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use tasklock_core::{
    __private::lock,
    Ttl,
    backend::{
        AcquireReply, BackendError, Busy, Claim, Clock, Grant, LeaseId, Mode, Mono, ReleaseReply, RenewReply, Request,
        StepResult, Validity, ValueChange, Withdrawn,
    },
    inspect::LockState,
    keys::Key,
};

use super::{
    directory::{Directory, Name},
    gate::Gate,
    locks::{self, Lease, State},
    sweep::sweep,
    values,
};
use crate::{backend::several::SingleLocks, error::LocalError};

/// The longest interval between two tries of a waiter.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of possibly leftover files of this process after which a sweep starts.
const FILES_PER_SWEEP: usize = 1024;

/// The lock directory and the leases of this process. No method waits for another process: it fails instead, and can be
/// retried.
#[derive(Debug)]
pub(super) struct Store {
    directory: Directory,
    leases: Mutex<HashMap<LeaseId, Lease>>,
    withdrawn: Withdrawn,
    clock: OnceLock<Clock>,
    files_left: AtomicUsize,
}

impl Store {
    pub(super) fn open(directory: Directory) -> Result<Self, LocalError> {
        let store = Store {
            directory,
            leases: Mutex::default(),
            withdrawn: Withdrawn::default(),
            clock: OnceLock::new(),
            files_left: AtomicUsize::new(0),
        };
        store.check_writable()?;
        sweep(&store.directory);
        Ok(store)
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Checks that the directory is writable by creating a file. The name is random, so no other handle can block it.
    pub(super) fn check_writable(&self) -> Result<(), LocalError> {
        Gate::enter(&self.directory, Name::of(&LeaseId::fresh().to_string())).map(drop)
    }

    pub(super) fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        if request.mode != Mode::Exclusive {
            let mode = request.mode;
            return Err(BackendError::fatal(format!(
                "`file:` has no {mode:?} locks on Windows: use an exclusive lock, or another store"
            )));
        }
        let mut leases = lock(&self.leases);
        self.withdrawn.check(request.lease_id, || self.now())?;
        if let Some(earlier) = leases.get(&request.lease_id) {
            return Ok(granted(earlier));
        }
        let gate = self.enter_gate(&request.key)?;
        let lease = match locks::state(&gate)? {
            State::Held(holder) => {
                return Ok(AcquireReply::Busy(Busy::new(Some(Arc::new(holder)), Some(POLL_INTERVAL))));
            }
            State::Free(last) => Lease::acquire(&gate, request, last)?,
        };
        let reply = granted(&lease);
        leases.insert(request.lease_id, lease);
        Ok(reply)
    }

    pub(super) fn release(&self, claim: &Claim) -> ReleaseReply {
        let mut leases = lock(&self.leases);
        if claim.in_doubt {
            self.withdrawn.note(claim.lease_id, self.now());
        }
        let Some(lease) = leases.remove(&claim.lease_id) else { return ReleaseReply::NotHeld };
        let token = lease.token;
        self.release_lease(lease);
        ReleaseReply::of(claim, Some(token))
    }

    /// Frees the lock, and then tries once to remove its file. A remaining file blocks no process.
    fn release_lease(&self, lease: Lease) {
        let key = lease.key.clone();
        drop(lease);
        let removed = self.enter_gate(&key).and_then(|gate| locks::remove_if_free(&gate));
        if removed.is_err() {
            self.count_leftover_file();
        }
    }

    pub(super) fn renew(&self, claim: &Claim) -> StepResult<RenewReply> {
        self.renew_before(claim, || Ok(()))
    }

    pub(super) fn set_value_and_renew(&self, claim: &Claim, value: &str, keep: Ttl) -> StepResult<RenewReply> {
        self.count_leftover_file();
        self.renew_before(claim, || values::set(&self.enter_gate(&claim.key)?, value, keep))
    }

    /// Renews the lease and calls `step`, if this process holds the lock. Meanwhile, no thread can release it.
    fn renew_before(&self, claim: &Claim, step: impl FnOnce() -> Result<(), LocalError>) -> StepResult<RenewReply> {
        let leases = lock(&self.leases);
        let lease = leases.get(&claim.lease_id).filter(|lease| claim.matches_token(lease.token));
        let Some(lease) = lease else { return Ok(RenewReply::NotHeld) };
        lease.write_record(claim.ttl)?;
        step()?;
        Ok(RenewReply::held(Validity::Session, Some(lease.token)))
    }

    pub(super) fn inspect(&self, key: &Key) -> StepResult<LockState> {
        Ok(match locks::state(&self.enter_gate(key)?)? {
            State::Held(holder) => LockState::new(Some(Arc::new(holder)), None),
            State::Free(_) => LockState::new(None, None),
        })
    }

    pub(super) fn value(&self, key: &Key) -> StepResult<Option<String>> {
        Ok(values::get(&self.enter_gate(key)?)?)
    }

    pub(super) fn change_value(&self, key: &Key, change: &ValueChange) -> StepResult<bool> {
        self.count_leftover_file();
        Ok(values::change(&self.enter_gate(key)?, change)?)
    }

    /// Counts a file that may be left over, and starts a sweep if one is due. The sweep gets its own thread, because a
    /// release may run outside a tokio runtime.
    fn count_leftover_file(&self) {
        let count = self.files_left.fetch_add(1, Ordering::Relaxed);
        if count % FILES_PER_SWEEP == FILES_PER_SWEEP - 1 {
            let directory = self.directory.clone();
            let _ = thread::Builder::new().spawn(move || sweep(&directory));
        }
    }

    fn enter_gate(&self, key: &Key) -> Result<Gate<'_>, LocalError> {
        Gate::enter(&self.directory, Name::of(key.as_str()))
    }

    fn now(&self) -> Mono {
        self.clock.get_or_init(Clock::current).now()
    }
}

impl SingleLocks for Store {
    fn has_lease(&self, lease_id: LeaseId) -> bool {
        lock(&self.leases).contains_key(&lease_id)
    }

    fn acquire_one(&self, request: &Request) -> StepResult<AcquireReply> {
        self.try_acquire(request)
    }

    fn release_one(&self, claim: &Claim) {
        self.release(claim);
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        for (_, lease) in lock(&self.leases).drain() {
            self.release_lease(lease);
        }
    }
}

fn granted(lease: &Lease) -> AcquireReply {
    AcquireReply::Granted(Grant::new(Some(lease.token), Validity::Session))
}
