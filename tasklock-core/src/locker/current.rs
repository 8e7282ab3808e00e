//! Runs `synchronized` bodies. [`current`] returns the lease of the running body.

use std::{
    future::{Future, poll_fn},
    iter::successors,
    pin::{Pin, pin},
    slice,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use futures_util::FutureExt as _;
use tracing::Span;

use super::{guard::Guard, guards::Guards, lease::Lease};
use crate::{
    clock::Mono,
    driver::{driver::Driver, hold::Status},
    ending::{LossReason, ReleaseOutcome},
    error::LockError,
    key::name::Key,
    mode::Mode,
    options::{OnLost, Options, ReleaseMode},
    report::{acquisition::Granted, outcome::AcquireOutcome, spans},
};

tokio::task_local! {
    static RUNNING: Arc<Frame>;
}

/// A running body, and the body around it.
struct Frame {
    /// The last lease of the body.
    lease: Lease,
    /// All leases of a body under several keys, sorted by key.
    all: Vec<Lease>,
    locker: usize,
    task: Option<tokio::task::Id>,
    /// The body is a future that may acquire this lock itself: see [`lend`].
    lends: AtomicBool,
    around: Option<Arc<Frame>>,
}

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

impl Frame {
    fn new(guard: &impl Releasable) -> Self {
        let around = RUNNING.try_with(Arc::clone).ok();
        Frame {
            lease: guard.lease().clone(),
            all: Vec::new(),
            locker: id(guard.driver()),
            task: tokio::task::try_id(),
            lends: AtomicBool::new(false),
            around,
        }
    }

    /// Returns `None` if there are no guards.
    fn of_all(guards: &Guards) -> Option<Arc<Self>> {
        Some(Arc::new(Frame { all: guards.leases(), ..Frame::new(guards.iter().next_back()?) }))
    }

    /// Returns the bodies that hold `key`, from this one outwards, each with its lease.
    fn holders<'a>(
        &'a self,
        driver: &Arc<Driver>,
        key: &'a Key,
    ) -> impl Iterator<Item = (&'a Frame, &'a Lease)> + Clone {
        let (frames, locker) = (successors(Some(self), |frame| frame.around.as_deref()), id(driver));
        frames.filter(move |frame| frame.locker == locker).filter_map(move |frame| {
            let found = frame.all.binary_search_by(|lease| lease.key().as_str().cmp(key.as_str()));
            let lease = found.map_or(&frame.lease, |position| &frame.all[position]);
            (lease.key() == key && lease.is_held()).then_some((frame, lease))
        })
    }
}

/// Returns the lease of the running `synchronized` body. If bodies are nested, this is the lease of the innermost one. Returns
/// `None` outside a body, and in tasks that the body has spawned.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = tasklock::Locker::new(tasklock::MemoryLock::new())?;
/// lock.synchronized("job:7", async {
///     let lease = tasklock::current().expect("inside a synchronized body");
///     assert_eq!(lease.key().name(), "job:7");
/// }).await?;
/// # Ok(()) }
/// ```
#[must_use]
pub fn current() -> Option<Lease> {
    RUNNING.try_with(|frame| frame.lease.clone()).ok()
}

/// Returns whether this acquisition would wait forever for the calling body.
pub(crate) fn would_wait_for_itself(driver: &Arc<Driver>, key: &Key, options: &Options) -> bool {
    // A lease that expires ends the wait. Another task that is polled inside the body may wait while the body continues.
    let is_certain =
        |(frame, lease): &(&Frame, &Lease)| !lease.0.ends_by_itself() && frame.task == tokio::task::try_id();
    let search = |frame: &Arc<Frame>| {
        (1..).zip(frame.holders(driver, key).filter(is_certain)).any(|(permits, (_, Lease(hold)))| {
            match (hold.mode(), options.mode) {
                (Mode::Shared, Mode::Shared) => false,
                // Another member may be free, or be added.
                (Mode::Member, Mode::Member) => options.choice.named().is_some_and(|only| hold.member() == Some(only)),
                (Mode::Permit { .. }, Mode::Permit { of }) => permits >= of.get(),
                _ => true,
            }
        })
    };
    RUNNING.try_with(search).unwrap_or(false)
}

/// Lets the running body acquire its leases again, for one caller at a time.
///
/// `#[synchronized]` wraps a future that its function returns. That future may come from a function with the same key.
pub fn lend(leases: &[Lease]) {
    let _ = RUNNING.try_with(|frame| frame.lends.fetch_or(!leases.is_empty(), Ordering::Relaxed));
}

/// Returns the lease of `key` that the calling body [lends](lend), and the number of bodies around the caller that have it.
pub(crate) fn lender(driver: &Arc<Driver>, key: &Key, mode: Mode) -> Option<(Lease, u32)> {
    let search = |frame: &Arc<Frame>| {
        let holders = frame.holders(driver, key);
        let (innermost, lease @ Lease(hold)) = holders.clone().next()?;
        let lends = innermost.lends.load(Ordering::Relaxed) && innermost.task == tokio::task::try_id();
        let bodies = holders.filter(|(_, other)| Arc::ptr_eq(&other.0, hold)).count() as u32;
        (lends && (hold.mode() == Mode::Exclusive || hold.mode() == mode)).then(|| (lease.clone(), bodies))
    };
    RUNNING.try_with(search).ok().flatten()
}

/// Returns the lease under which the calling body reads `key` already.
pub(crate) fn reading(driver: &Arc<Driver>, key: &Key) -> Option<Lease> {
    let search = |frame: &Arc<Frame>| {
        frame.holders(driver, key).map(|(_, lease)| lease).find(|lease| lease.0.mode() == Mode::Shared).cloned()
    };
    RUNNING.try_with(search).ok().flatten()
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
    let frame = Frame::new(&guard);
    let leases = slice::from_ref(&lease);
    let span = spans::hold(guard.driver().reporter(), leases.iter().map(Lease::key), Some(lease.fencing_token()));
    let value = {
        let body = pin!(RUNNING.scope(Arc::new(frame), span.in_scope(|| body(lease.clone()))));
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

/// Runs `body` under several guards, then releases all locks.
pub(crate) async fn run_all<F: Future>(
    guards: Guards,
    (on_lost, release): (OnLost, ReleaseMode),
    body: F,
) -> Result<F::Output, LockError> {
    let (leases, frame) = (guards.leases(), Frame::of_all(&guards));
    let span = guards.iter().next().map_or_else(Span::none, |first| {
        spans::hold(first.driver().reporter(), leases.iter().map(Lease::key), guards.token())
    });
    let value = {
        let body = pin!(async {
            match frame {
                Some(frame) => RUNNING.scope(frame, body).await,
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
    };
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

fn id(driver: &Arc<Driver>) -> usize {
    Arc::as_ptr(driver) as usize
}
