//! Calls that the suite retries after a transient error, as the core does. Each error is counted.

use std::time::Duration;

use tokio::time::sleep;

use super::Suite;
use crate::backend::{
    AcquireAll, AcquireAllReply, AcquireReply, AsyncLock, Claim, ReleaseReply, RenewReply, Request, StepResult,
    TransferReply,
};

/// The backoff before a retry.
const BACKOFF: Duration = Duration::from_millis(20);

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    pub(super) async fn attempt(&self, store: &B, request: &Request) -> StepResult<AcquireReply> {
        loop {
            match store.try_acquire(request).await {
                Err(error) if error.is_retryable() => self.errors.count(&error),
                outcome => return outcome,
            }
            sleep(BACKOFF).await;
        }
    }

    pub(super) async fn attempt_all(
        &self,
        store: &dyn AcquireAll,
        requests: &[Request],
    ) -> StepResult<AcquireAllReply> {
        loop {
            match store.try_acquire_all(requests).await {
                Err(error) if error.is_retryable() => self.errors.count(&error),
                outcome => return outcome,
            }
            sleep(BACKOFF).await;
        }
    }

    pub(super) async fn renew(&self, store: &B, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        loop {
            let outcomes = store.renew(claims).await;
            match outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).find(|error| error.is_retryable()) {
                Some(error) => self.errors.count(error),
                None => return outcomes,
            }
            sleep(BACKOFF).await;
        }
    }

    pub(super) async fn transfer(&self, store: &B, from: &Claim, to: &Request) -> TransferReply {
        let transfers = store.extensions().transfer.expect("the extension");
        loop {
            match transfers.transfer(from, to).await {
                Err(error) if error.is_retryable() => self.errors.count(&error),
                outcome => return outcome.expect("a transfer is answered"),
            }
            sleep(BACKOFF).await;
        }
    }

    /// Releases a lease and returns the reply. Returns `None` if a retry was needed, because its reply may differ from
    /// the first reply.
    pub(super) async fn release(&self, store: &B, claim: &Claim) -> Option<ReleaseReply> {
        let mut is_first = true;
        loop {
            match store.release(claim).await {
                Err(error) if error.is_retryable() => self.errors.count(&error),
                outcome => return is_first.then_some(outcome.expect("a release is answered")),
            }
            is_first = false;
            sleep(BACKOFF).await;
        }
    }

    pub(super) async fn assert_release(&self, store: &B, claim: &Claim, expected: ReleaseReply) {
        let reply = self.release(store, claim).await;
        assert!(reply.is_none_or(|reply| reply == expected), "the release of {} has the reply {reply:?}", claim.key);
    }
}
