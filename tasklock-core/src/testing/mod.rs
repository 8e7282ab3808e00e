//! Tools for tests of backends, and of services that use locks. They need the feature `testing`, and may change in any
//! release.
//!
//! | you want to test | tool |
//! |---|---|
//! | a backend | [`conformance::run_all`], the test suite that every backend must pass |
//! | a service with a failing or slow store | [`Faulty`], a backend whose calls fail as planned |
//! | several stores with one piece of code | [`AnyLock`], a backend of any type |
//! | a body whose lock is lost | [`lose`], which ends a lease at once |
//! | a future that is dropped halfway | [`poll_times`] |
//! | that nothing remains in the background | [`until_quiet`] |

mod any_lock;
pub mod conformance;
mod faulty;
mod seeds;
mod stopwatch;

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    task::Poll,
    time::Duration,
};

pub use self::{
    any_lock::AnyLock,
    faulty::{Call, Fault, Faults, Faulty, Op},
};
#[doc(hidden)]
pub use self::{
    seeds::{Seeds, seeds},
    stopwatch::Stopwatch,
};
use crate::{
    locker::locker::Locker,
    model::{
        ending::LossReason,
        key::name::{IntoKey, pool_key},
    },
};

/// Ends all leases that `locker` has on `key`, as if the store had lost them. Returns how many there were.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{LockError, Locker, LossReason, MemoryLock, testing};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
/// let lock = Locker::new(MemoryLock::new())?;
/// let body = lock.synchronized("job=7", async { std::future::pending::<()>().await });
/// let thief = async {
///     while testing::lose(&lock, "job=7", LossReason::Expired) == 0 {
///         tokio::task::yield_now().await;
///     }
/// };
/// let (outcome, ()) = tokio::join!(body, thief);
/// assert!(matches!(outcome, Err(LockError::Lost { reason: LossReason::Expired, .. })));
/// # Ok(()) }
/// ```
pub fn lose(locker: &Locker, key: impl IntoKey, reason: LossReason) -> usize {
    let prefix = locker.prefix();
    let found =
        key.into_key().and_then(|key| if key.is_pool() { pool_key(key, prefix) } else { key.into_key_in(prefix) });
    let Ok(key) = found else { return 0 };
    locker.driver().lose_all(&key, reason)
}

/// Polls a future at most `times` times. Returns its value if it was ready by then. Use this function to drop a future
/// at each of its awaits.
///
/// Before the next poll, the function waits until the future is woken, at most 5 ms.
pub async fn poll_times<F: Future>(mut future: Pin<&mut F>, times: usize) -> Option<F::Output> {
    let mut polls = 0;
    let mut nudge = pin!(tokio::time::sleep(MAX_POLL_INTERVAL));
    poll_fn(|cx| {
        if polls == times {
            return Poll::Ready(None);
        }
        polls += 1;
        match future.as_mut().poll(cx) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            // This was the last poll, so there is no need to wait.
            Poll::Pending if polls == times => Poll::Ready(None),
            Poll::Pending => {
                nudge.as_mut().reset(tokio::time::Instant::now() + MAX_POLL_INTERVAL);
                let _ = nudge.as_mut().poll(cx);
                Poll::Pending
            }
        }
    })
    .await
}

const MAX_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until `locker` has finished its work in the background, such as the release of a dropped guard.
pub async fn until_quiet(locker: &Locker) {
    let mut pause = Duration::from_millis(1);
    while locker.stats().background > 0 {
        tokio::time::sleep(pause).await;
        // Back off, because `stats` is slow when there are many locks.
        pause = (pause * 2).min(Duration::from_millis(64));
    }
}
