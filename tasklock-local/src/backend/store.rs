//! The [`Store`] behind the backends `file:` and `socket:`. It knows the leases of this process by their lease ID.

use std::{
    collections::{HashMap, hash_map},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tasklock_core::{
    __private::lock,
    Ttl,
    backend::{
        AcquireReply, BackendError, Busy, Claim, Clock, Grant, LeaseId, Losses, Mode, Mono, ReleaseReply, RenewReply,
        Request, StepResult, Validity, ValueChange, Withdrawn,
    },
    inspect::{Holder, LockState},
    keys::Key,
};

use super::several::SingleLocks;
use crate::{
    connection::Directory,
    error::LocalError,
    layout::{Content, Role},
    protocol::{
        Attempt, CONFLICT_BACKOFF, Lease, Leases, Locks, MAX_REMOVED, Notifier, TokenClock, WaitMethod, announce_break,
        sweep,
    },
};

/// The longest interval between two tries of a waiter that the holder does not notify.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest interval between two tries of a waiter that the holder notifies. A holder that hangs notifies no waiter,
/// even after an operator has broken its lock.
const NOTIFIED_INTERVAL: Duration = Duration::from_secs(1);
const SHARDS: usize = 16;

/// The locks in a directory, and the leases of this process.
pub(crate) struct Store {
    locks: Locks,
    leases: [Mutex<HashMap<LeaseId, Lease>>; SHARDS],
    withdrawn: Withdrawn,
    clock: OnceLock<Clock>,
    losses: Losses,
    /// The number of lockers that listen for events.
    listeners: AtomicUsize,
    /// The number of calls that may have set a value.
    changes: AtomicUsize,
    /// Only `socket:` has a notifier. Its drop notifies the waiters, so it is dropped after the locks are released.
    notifier: Option<Notifier>,
}

impl Store {
    pub(crate) fn open(directory: Directory, notifier: Option<Notifier>) -> Result<Self, LocalError> {
        // After the last process has ended, `file:` keeps the file `tokens`, but `socket:` leaves no files.
        let clock = TokenClock::open(&directory, notifier.is_none())?;
        sweep(&directory, &clock);
        Ok(Store {
            locks: Locks::new(directory, clock),
            leases: std::array::from_fn(|_| Mutex::default()),
            withdrawn: Withdrawn::default(),
            clock: OnceLock::new(),
            losses: Losses::default(),
            listeners: AtomicUsize::new(0),
            changes: AtomicUsize::new(0),
            notifier,
        })
    }

    pub(crate) fn directory(&self) -> &Directory {
        self.locks.directory()
    }

    pub(crate) fn notifier(&self) -> Option<&Notifier> {
        self.notifier.as_ref()
    }

    /// Returns `None` if other processes have changed the lock during every try.
    pub(crate) fn try_acquire(&self, request: &Request) -> StepResult<Option<AcquireReply>> {
        let role = match request.mode {
            Mode::Exclusive => Role::Writer,
            Mode::Shared => Role::Reader,
            Mode::Permit { .. } => Role::Permit,
            other => return Err(BackendError::fatal(format!("`file:` and `socket:` do not support {other:?} locks"))),
        };
        let mut leases = self.lock_shard(request.lease_id);
        self.withdrawn.check(request.lease_id, || self.now())?;
        if let hash_map::Entry::Occupied(earlier) = leases.entry(request.lease_id) {
            if earlier.get().is_held()? {
                return Ok(Some(AcquireReply::Granted(grant(earlier.get()))));
            }
            self.locks.release(earlier.remove());
        }
        Ok(match self.locks.try_acquire(request, role, self.notifier())? {
            Attempt::Granted(lease) => {
                let grant = grant(&lease);
                leases.insert(request.lease_id, lease);
                Some(AcquireReply::Granted(grant))
            }
            Attempt::Busy(content, holder) => Some(AcquireReply::Busy(self.busy(&content, holder))),
            Attempt::Conflict => None,
        })
    }

    pub(crate) fn release(&self, claim: &Claim) -> ReleaseReply {
        let removed = {
            let mut leases = self.lock_shard(claim.lease_id);
            if claim.in_doubt {
                self.withdrawn.note(claim.lease_id, self.now());
            }
            leases.remove(&claim.lease_id)
        };
        let Some(lease) = removed.filter(Lease::belongs_to_this_process) else { return ReleaseReply::NotHeld };
        let token = lease.record.token;
        let was_held = self.locks.release(lease);
        if let Some(notifier) = &self.notifier {
            notifier.notify(claim.lease_id);
        }
        ReleaseReply::of(claim, was_held.then_some(token))
    }

    pub(crate) fn renew(&self, claim: &Claim) -> StepResult<RenewReply> {
        self.renew_after(claim, || Ok(()))
    }

    /// Calls `step` and renews the lease, if this process still holds the lock. Meanwhile, no thread can release it.
    fn renew_after(&self, claim: &Claim, step: impl FnOnce() -> Result<(), LocalError>) -> StepResult<RenewReply> {
        let mut leases = self.lock_shard(claim.lease_id);
        let lease = leases.get_mut(&claim.lease_id).filter(|lease| claim.matches_token(lease.record.token));
        let Some(lease) = lease else { return Ok(RenewReply::NotHeld) };
        if !lease.is_held()? {
            // If the directory is missing, it may have been renamed. If it is renamed back, the lease is valid again.
            if self.directory().check_writable().is_ok() {
                self.release_broken(leases.remove(&claim.lease_id));
            }
            return Ok(RenewReply::NotHeld);
        }
        step()?;
        let becomes_reader = lease.renew(claim.ttl, claim.mode == Mode::Shared)?;
        if becomes_reader {
            self.locks.register_reader(lease);
        }
        let token = lease.record.token;
        drop(leases);
        if let Some(notifier) = self.notifier.as_ref().filter(|_| becomes_reader) {
            notifier.notify(claim.lease_id);
        }
        Ok(RenewReply::held(Validity::Session, Some(token)))
    }

    /// Closes the file of a revoked lease here, because no `release` call follows for a lost lease.
    fn release_broken(&self, lease: Option<Lease>) {
        if let Some(lease) = lease.filter(Lease::belongs_to_this_process) {
            self.locks.release(lease);
        }
    }

    pub(crate) fn inspect(&self, key: &Key) -> Result<LockState, LocalError> {
        let mut holders = self.locks.holders(key)?.into_iter().map(Arc::new);
        Ok(LockState::new(holders.next(), None).shared_with(holders.collect()))
    }

    pub(crate) fn wait_method(&self, key: &Key) -> Result<WaitMethod, LocalError> {
        self.locks.wait_method(key)
    }

    /// Breaks a lock and notifies its holders. Returns `None` if another process changed the lock meanwhile.
    pub(crate) fn revoke(&self, key: &Key, seen: Option<LeaseId>) -> Result<Option<bool>, LocalError> {
        let broken = self.locks.revoke(key, seen)?;
        if broken == Some(true) {
            announce_break(self.directory().path());
        }
        Ok(broken)
    }

    pub(crate) fn value(&self, key: &Key) -> Result<Option<String>, LocalError> {
        self.locks.value(key)
    }

    /// Returns whether the value was changed, or `None` while another process has the gate.
    pub(crate) fn change_value(&self, key: &Key, change: &ValueChange) -> Result<Option<bool>, LocalError> {
        self.locks.change_value(key, change)
    }

    /// Sets a value and renews the lease, if this process holds the lock. `None`: another process has the gate.
    pub(crate) fn set_value_and_renew(&self, claim: &Claim, value: &str, keep: Ttl) -> StepResult<Option<RenewReply>> {
        // No other process can break the lock while this process has the gate.
        let Some(gate) = self.locks.enter_gate(&claim.key)? else { return Ok(None) };
        self.renew_after(claim, || self.locks.set_value(gate, &claim.key, value, keep)).map(Some)
    }

    /// Counts a call that may set a value, and returns whether a sweep is due. One is due every `MAX_REMOVED` calls, so
    /// a sweep can remove as many values as were set since the previous sweep.
    pub(crate) fn count_change(&self) -> bool {
        self.changes.fetch_add(1, Ordering::Relaxed) % MAX_REMOVED == MAX_REMOVED - 1
    }

    pub(crate) fn sweep(&self) {
        sweep(self.directory(), self.locks.clock());
    }

    pub(crate) fn losses(&self) -> &Losses {
        &self.losses
    }

    /// Keeps spare files as long as a locker listens for events, which ends with the locker or its runtime. So a locker
    /// in a `static`, which is never dropped, also leaves no files.
    pub(crate) fn keep_spares(&self) -> KeepSpares<'_> {
        self.listeners.fetch_add(1, Ordering::AcqRel);
        self.locks.spares().set_enabled(true);
        KeepSpares(self)
    }

    fn busy(&self, content: &Content, holder: Holder) -> Busy {
        let holder_notifies =
            content.holder().is_some_and(|holder| holder.role == Role::Writer && holder.socket.is_some());
        let interval = if self.notifier.is_some() && holder_notifies { NOTIFIED_INTERVAL } else { POLL_INTERVAL };
        Busy::new(Some(Arc::new(holder)), Some(interval))
    }

    fn lock_shard(&self, lease_id: LeaseId) -> MutexGuard<'_, HashMap<LeaseId, Lease>> {
        // The remainder is less than `SHARDS`, so it fits into `usize`.
        #[allow(clippy::cast_possible_truncation)]
        lock(&self.leases[(lease_id.as_u128() % SHARDS as u128) as usize])
    }

    fn now(&self) -> Mono {
        self.clock.get_or_init(Clock::current).now()
    }
}

impl SingleLocks for Store {
    fn has_lease(&self, lease_id: LeaseId) -> bool {
        self.is_held(lease_id)
    }

    fn acquire_one(&self, request: &Request) -> StepResult<AcquireReply> {
        Ok(self.try_acquire(request)?.unwrap_or_else(conflict_reply))
    }

    fn release_one(&self, claim: &Claim) {
        self.release(claim);
    }
}

impl Leases for Store {
    fn is_held(&self, lease_id: LeaseId) -> bool {
        self.lock_shard(lease_id).get(&lease_id).is_some_and(|lease| matches!(lease.is_held(), Ok(true)))
    }

    fn report_broken(&self) {
        let Some(notifier) = &self.notifier else { return };
        let is_broken = |lease: &Lease| lease.belongs_to_this_process() && matches!(lease.is_held(), Ok(false));
        let mut broken: Vec<LeaseId> = Vec::new();
        for shard in &self.leases {
            let mut leases = lock(shard);
            let lost: Vec<_> =
                leases.iter().filter(|(_, lease)| is_broken(lease)).map(|(lease_id, _)| *lease_id).collect();
            lost.iter().for_each(|lease_id| self.release_broken(leases.remove(lease_id)));
            broken.extend(lost);
        }
        broken.iter().for_each(|lease_id| notifier.notify(*lease_id));
        self.losses.report(broken);
    }

    fn remove_files(&self) {
        self.locks.spares().set_enabled(false);
        self.locks.clock().close();
        if let Some(notifier) = &self.notifier {
            notifier.remove_socket();
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        for shard in &self.leases {
            for (_, lease) in lock(shard).drain().filter(|(_, lease)| lease.belongs_to_this_process()) {
                self.locks.release(lease);
            }
        }
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let leases: usize = self.leases.iter().map(|shard| lock(shard).len()).sum();
        f.debug_struct("Store")
            .field("directory", &self.directory().path())
            .field("leases", &leases)
            .finish_non_exhaustive()
    }
}

pub(crate) struct KeepSpares<'a>(&'a Store);

impl Drop for KeepSpares<'_> {
    fn drop(&mut self) {
        if self.0.listeners.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.locks.spares().set_enabled(false);
        }
    }
}

pub(crate) fn conflict_reply() -> AcquireReply {
    AcquireReply::Busy(Busy::new(None, Some(CONFLICT_BACKOFF)))
}

fn grant(lease: &Lease) -> Grant {
    Grant::new(Some(lease.record.token), Validity::Session)
}
