//! Runs `synchronized` bodies.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    slice,
    sync::Arc,
    task::Poll,
};

use futures_util::FutureExt as _;
use tracing::Span;

use super::{current::Frame, guard::Guard, guards::Guards, lease::Lease};
use crate::{
    clock::Mono,
    driver::{driver::Driver, hold::Status},
    ending::{LossReason, ReleaseOutcome},
    error::LockError,
    options::{OnLost, ReleaseMode},
    report::{acquisition::Granted, outcome::AcquireOutcome, spans},
};

/// The guard of a running body.
pub(crate) trait Releasable {
    fn lease(&self) -> &Lease;
    fn driver(&self) -> &Arc<Driver>;
    /// As [`Guard::release`].
    fn give_back(self) -> impl Future<Output = Result<ReleaseOutcome, LockError>> + Send;
}

impl Releasable for Guard {
    fn lease(&self) -> &Lease {
        self.lease()
    }

    fn driver(&self) -> &Arc<Driver> {
        self.driver()
    }

    async fn give_back(self) -> Result<ReleaseOutcome, LockError> {
        self.release().await
    }
}

/// A guard that goes to a detached body.
pub(crate) trait Detach {
    /// Lets a shutdown spare the leases, even if it begins before the task of the body does.
    fn detach(&self);
}

impl<G: Releasable> Detach for G {
    fn detach(&self) {
        self.lease().0.detach();
    }
}

impl Detach for Guards {
    fn detach(&self) {
        self.iter().for_each(|guard| guard.lease().0.detach());
    }
}

/// Runs `body` under `guard`, then releases the lock.
pub(crate) async fn run<G, F, Fut>(
    guard: G,
    (on_lost, release): (OnLost, ReleaseMode),
    body: F,
) -> Result<Fut::Output, LockError>
where
    G: Releasable,
    F: FnOnce(Lease) -> Fut,
    Fut: Future,
{
    let lease = guard.lease().clone();
    let frame = Frame::new(guard.driver(), &lease, Vec::new(), on_lost);
    let leases = slice::from_ref(&lease);
    let span = spans::hold(guard.driver().reporter(), leases.iter().map(Lease::key), Some(lease.fencing_token()));
    let value = {
        let body = pin!(frame.around(span.in_scope(|| body(lease.clone()))));
        let body = in_span(&span, body);
        match on_lost {
            OnLost::Cancel => while_held(&lease, body).await.inspect_err(|_| lost(&span))?,
            OnLost::Finish => body.await,
        }
        // The body is dropped here, before the lock is released.
    };
    if release == ReleaseMode::Background {
        drop(guard);
        return Ok(value);
    }
    let reason = guard.driver().reason_if_gone();
    let released = guard.give_back().await;
    was_held_to_the_end(&lease, on_lost, released, reason, &span).map(|()| value)
}

/// Runs `body` under `guard`, and leaves the release to the caller.
pub(crate) async fn as_body<F: Future>(guard: &Guard, on_lost: OnLost, body: F) -> Result<F::Output, LockError> {
    let lease = guard.lease();
    let frame = Frame::new(guard.driver(), lease, Vec::new(), on_lost);
    let span = spans::hold(
        guard.driver().reporter(),
        slice::from_ref(lease).iter().map(Lease::key),
        Some(lease.fencing_token()),
    );
    let body = pin!(frame.around(body));
    let body = in_span(&span, body);
    match on_lost {
        OnLost::Cancel => while_held(lease, body).await.inspect_err(|_| lost(&span)),
        OnLost::Finish => Ok(body.await),
    }
}

/// Runs `body` under several guards, then releases all locks.
pub(crate) async fn run_all<F: Future>(
    guards: Guards,
    (on_lost, release): (OnLost, ReleaseMode),
    body: F,
) -> Result<F::Output, LockError> {
    let leases = guards.leases();
    let frame = guards.iter().next_back().map(|last| Frame::new(last.driver(), last.lease(), leases.clone(), on_lost));
    let span = guards.iter().next().map_or_else(Span::none, |first| {
        spans::hold(first.driver().reporter(), leases.iter().map(Lease::key), guards.token())
    });
    let value = {
        let body = pin!(async {
            match frame {
                Some(frame) => frame.around(body).await,
                None => body.await,
            }
        });
        let body = in_span(&span, body);
        match on_lost {
            OnLost::Cancel => {
                while_all_held(&leases, async { _ = guards.lost().await }, body).await.inspect_err(|_| lost(&span))?
            }
            OnLost::Finish => body.await,
        }
    };
    if release == ReleaseMode::Background {
        drop(guards);
        return Ok(value);
    }
    let reasons: Vec<_> = guards.iter().map(|guard| guard.driver().reason_if_gone()).collect();
    let released = guards.release_each().await;
    for ((lease, released), reason) in leases.iter().zip(released).zip(reasons) {
        was_held_to_the_end(lease, on_lost, released, reason, &span)?;
    }
    Ok(value)
}

/// Runs `body` with the leases of several guards.
pub(crate) async fn run_all_with<F, Fut>(
    guards: Guards,
    ending: (OnLost, ReleaseMode),
    body: F,
) -> Result<Fut::Output, LockError>
where
    F: FnOnce(Vec<Lease>) -> Fut,
    Fut: Future,
{
    let body = body(guards.leases());
    run_all(guards, ending, body).await
}

/// The methods that run a body under a lock, for every kind of lock. `$run` takes what `$guard` makes of the acquired guard.
macro_rules! synchronized {
    ($this:ident, ($($receiver:tt)+), $lease:ty, $guard:expr, $run:path) => {
        /// Runs `body` under the lock, and returns what `body` returns: see [`Locker::synchronized`](crate::Locker::synchronized).
        ///
        /// Pass an `async` block, so that nothing in `body` starts before the lock is held.
        ///
        /// # Errors
        ///
        /// As [`acquire`](Self::acquire), and [`LockError::Lost`].
        ///
        /// # Cancel safety
        ///
        /// As [`Locker::synchronized`](crate::Locker::synchronized).
        pub async fn synchronized<F: Future>($($receiver)+, body: F) -> Result<F::Output, LockError> {
            $this.synchronized_with(|_| body).await
        }

        /// [`synchronized`](Self::synchronized) for a `body` that needs its lease, for example to send the fencing token.
        ///
        /// # Errors
        ///
        /// As [`synchronized`](Self::synchronized).
        ///
        /// # Cancel safety
        ///
        /// As [`synchronized`](Self::synchronized).
        pub async fn synchronized_with<F, Fut>($($receiver)+, body: F) -> Result<Fut::Output, LockError>
        where
            F: FnOnce($lease) -> Fut,
            Fut: Future,
        {
            let guard = $guard($this.acquire().await?);
            $run(guard, $this.ending(), body).await
        }

        /// Runs `body` under the lock, without waiting. Returns `None`, without running `body`, if the lock is not free.
        ///
        /// # Errors
        ///
        /// As [`synchronized`](Self::synchronized), without the timeout.
        ///
        /// # Cancel safety
        ///
        /// As [`synchronized`](Self::synchronized).
        pub async fn try_synchronized<F: Future>($($receiver)+, body: F) -> Result<Option<F::Output>, LockError> {
            $this.try_synchronized_with(|_| body).await
        }

        /// [`try_synchronized`](Self::try_synchronized) for a `body` that needs its lease.
        ///
        /// # Errors
        ///
        /// As [`try_synchronized`](Self::try_synchronized).
        ///
        /// # Cancel safety
        ///
        /// As [`synchronized`](Self::synchronized).
        pub async fn try_synchronized_with<F, Fut>($($receiver)+, body: F) -> Result<Option<Fut::Output>, LockError>
        where
            F: FnOnce($lease) -> Fut,
            Fut: Future,
        {
            match $this.try_acquire().await? {
                Some(guard) => $run($guard(guard), $this.ending(), body).await.map(Some),
                None => Ok(None),
            }
        }

        /// Runs `body` under the lock, in a task that continues if the caller is dropped: see
        /// [`Locker::synchronized_detached`](crate::Locker::synchronized_detached).
        ///
        /// # Errors
        ///
        /// As [`synchronized`](Self::synchronized).
        ///
        /// # Cancel safety
        ///
        /// As [`Locker::synchronized_detached`](crate::Locker::synchronized_detached).
        pub async fn synchronized_detached<F>($($receiver)+, body: F) -> Result<F::Output, LockError>
        where
            F: Future<Output: Send + 'static> + Send + 'static,
        {
            $this.synchronized_detached_with(|_| body).await
        }

        /// [`synchronized_detached`](Self::synchronized_detached) for a `body` that needs its lease.
        ///
        /// # Errors
        ///
        /// As [`synchronized`](Self::synchronized).
        ///
        /// # Cancel safety
        ///
        /// As [`synchronized_detached`](Self::synchronized_detached).
        pub async fn synchronized_detached_with<F, Fut>($($receiver)+, body: F) -> Result<Fut::Output, LockError>
        where
            F: FnOnce($lease) -> Fut + Send + 'static,
            Fut: Future<Output: Send + 'static> + Send + 'static,
        {
            let guard = $guard($this.acquire().await?);
            synchronized!(@detach $this, $run, guard, body)
        }

        /// [`synchronized_detached`](Self::synchronized_detached) without waiting. Returns `None`, without running `body`, if the
        /// lock is not free.
        ///
        /// # Errors
        ///
        /// As [`try_synchronized`](Self::try_synchronized).
        ///
        /// # Cancel safety
        ///
        /// As [`synchronized_detached`](Self::synchronized_detached).
        pub async fn try_synchronized_detached<F>($($receiver)+, body: F) -> Result<Option<F::Output>, LockError>
        where
            F: Future<Output: Send + 'static> + Send + 'static,
        {
            $this.try_synchronized_detached_with(|_| body).await
        }

        /// [`try_synchronized_detached`](Self::try_synchronized_detached) for a `body` that needs its lease.
        ///
        /// # Errors
        ///
        /// As [`try_synchronized`](Self::try_synchronized).
        ///
        /// # Cancel safety
        ///
        /// As [`synchronized_detached`](Self::synchronized_detached).
        pub async fn try_synchronized_detached_with<F, Fut>($($receiver)+, body: F) -> Result<Option<Fut::Output>, LockError>
        where
            F: FnOnce($lease) -> Fut + Send + 'static,
            Fut: Future<Output: Send + 'static> + Send + 'static,
        {
            let Some(guard) = $this.try_acquire().await?.map($guard) else { return Ok(None) };
            synchronized!(@detach $this, $run, guard, body).map(Some)
        }
    };
    (@detach $this:ident, $run:path, $guard:ident, $body:ident) => {{
        use $crate::locker::detached;
        let driver = $this.locker()?.driver();
        $crate::locker::running::Detach::detach(&$guard);
        let (own, body) = (driver.clone(), Box::new($body));
        // Boxed, because each future around the body would hold another copy of it.
        let caught = move |lease| detached::caught(own, move || Box::pin(body(lease)));
        detached::spawn(driver, Box::pin($run($guard, $this.ending(), caught))).await
    }};
}
pub(crate) use synchronized;

/// Fails if the release shows that the lock was lost during the body.
fn was_held_to_the_end(
    lease: &Lease,
    on_lost: OnLost,
    released: Result<ReleaseOutcome, LockError>,
    reason: LossReason,
    span: &Span,
) -> Result<(), LockError> {
    if let Ok(ReleaseOutcome::AlreadyLost) = released {
        lost(span);
    }
    match released {
        // The deadline had not passed, but the store had already ended the lease. Another holder may have run beside the body.
        Ok(ReleaseOutcome::AlreadyLost) if on_lost == OnLost::Cancel && lease.0.within_its_time() => {
            let reason = if let Status::Lost(reason) = lease.0.status() { reason } else { reason };
            Err(LockError::Lost { key: lease.key().clone(), token: lease.fencing_token(), reason })
        }
        Ok(_) => Ok(()),
        Err(error) => {
            // The body has ended. The release continues in the background, which logs its failure.
            tracing::debug!(target: "tasklock", "body done, release failed: {error}");
            Ok(())
        }
    }
}

/// Unlike `Instrument`, this neither moves the body nor clones the span.
fn in_span<F: Future>(span: &Span, mut body: Pin<&mut F>) -> impl Future<Output = F::Output> + Unpin {
    poll_fn(move |cx| span.in_scope(|| body.as_mut().poll(cx)))
}

fn lost(span: &Span) {
    spans::ended(span, AcquireOutcome::Lost);
}

/// Polls the body until the lock is lost, and never after that.
async fn while_held<F: Future + Unpin>(lease: &Lease, mut body: F) -> Result<F::Output, LockError> {
    let mut lost = pin!(lease.lost());
    let gone = || lease.check().err();
    poll_fn(|cx| {
        // The clock decides, because the renewer has not run yet when a paused process continues.
        if let Some(error) = gone() {
            return Poll::Ready(Err(error));
        }
        if let Poll::Ready(value) = Pin::new(&mut body).poll(cx) {
            return Poll::Ready(gone().map_or(Ok(value), Err));
        }
        match (lost.as_mut().poll(cx), gone()) {
            (Poll::Ready(_), Some(error)) => Poll::Ready(Err(error)),
            _ => Poll::Pending,
        }
    })
    .await
}

/// As [`while_held`]. A body may be polled once for each of very many keys, so the leases are only checked if one may have ended.
/// `lost` must complete when a lock is lost.
async fn while_all_held<F: Future + Unpin>(
    leases: &[Lease],
    lost: impl Future<Output = ()>,
    mut body: F,
) -> Result<F::Output, LockError> {
    let (mut lost, mut safe_until) = (pin!(lost.fuse()), Mono::from_nanos(0));
    let check = || leases.iter().try_for_each(Lease::check);
    poll_fn(|cx| {
        let is_due = leases.first().is_some_and(|Lease(hold)| hold.clock.now() >= safe_until);
        if lost.as_mut().poll(cx).is_ready() || is_due {
            safe_until = leases.iter().map(|Lease(hold)| hold.deadline()).min().unwrap_or(Mono::NEVER);
            check()?;
        }
        Pin::new(&mut body).poll(cx).map(|value| check().map(|()| value))
    })
    .await
}
