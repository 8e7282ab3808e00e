//! Acquires several locks in one call, one after the other.

use tasklock_core::backend::{AcquireAllReply, AcquireReply, BackendError, Claim, Grant, LeaseId, Request, StepResult};

/// The limit for the locks that one step acquires, because each lock needs an open file.
pub(super) const MAX_KEYS: usize = 256;

/// The steps of a store for a single lock.
pub(super) trait SingleLocks {
    fn has_lease(&self, lease_id: LeaseId) -> bool;
    fn acquire_one(&self, request: &Request) -> StepResult<AcquireReply>;
    fn release_one(&self, claim: &Claim);
}

/// Acquires all locks or none. All processes acquire them in the order of their keys. So if several processes want
/// the same locks, one of them always succeeds.
pub(super) fn try_acquire_all(store: &dyn SingleLocks, requests: &[Request]) -> StepResult<AcquireAllReply> {
    if requests.len() > MAX_KEYS {
        let count = requests.len();
        return Err(BackendError::fatal(format!("cannot acquire {count} locks in one step: the limit is {MAX_KEYS}")));
    }
    let mut order: Vec<usize> = (0..requests.len()).collect();
    order.sort_by_key(|index| requests[*index].key.as_str());
    let mut grants: Vec<(usize, Grant)> = Vec::with_capacity(requests.len());
    let mut acquired = ReleaseOnDrop { store, claims: Vec::new() };
    for index in order {
        let request = &requests[index];
        let was_held = store.has_lease(request.lease_id);
        match store.acquire_one(request)? {
            AcquireReply::Granted(grant) => grants.push((index, grant)),
            AcquireReply::Busy(busy) => return Ok(AcquireAllReply::Busy(vec![(index, busy)])),
            AcquireReply::NoMember => return Err(BackendError::fatal("`file:` and `socket:` do not support pools")),
        }
        if !was_held {
            acquired.claims.push(Claim::of(request));
        }
    }
    acquired.claims.clear();
    grants.sort_by_key(|(index, _)| *index);
    Ok(AcquireAllReply::Granted(grants.into_iter().map(|(_, grant)| grant).collect()))
}

/// Releases the locks acquired so far if a later lock of the same call is busy or fails.
struct ReleaseOnDrop<'a> {
    store: &'a dyn SingleLocks,
    claims: Vec<Claim>,
}

impl Drop for ReleaseOnDrop<'_> {
    fn drop(&mut self) {
        for claim in &self.claims {
            self.store.release_one(claim);
        }
    }
}
