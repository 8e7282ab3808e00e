//! [`Leader`]: one process leads, and another one takes over when it stops or dies.

use std::{
    convert::Infallible,
    fmt,
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use tokio::{select, sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

use super::term::{BETWEEN_TERMS, InstantEnds, Term, without_max_hold};
use crate::{
    driver::driver::Driver,
    error::lock_error::LockError,
    jobs::{
        events::log,
        no_result::{TermWithoutResult, without_output},
        retry_rule::RetryRule,
    },
    kinds::keyed::KeyLock,
    locker::{guard::Guard, lease::Lease, locker::Locker, running},
    model::{
        holder::Holder,
        key::name::{IntoKey, Key},
    },
    policy::options::{Options, Wait, setters},
    report::observer::Observed,
};

/// How often a candidate polls the store for the current leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// An election among processes: one of them leads, and the others wait. Made by [`Locker::leader`]. Cheap to clone.
///
/// The leader holds the lock of the key. If it dies, the next candidate leads after the [`ttl`](Leader::ttl): 30 s by
/// default. If it shuts down cleanly, the next candidate leads after the [`lock_delay`](Leader::lock_delay).
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{Locker, MemoryLock};
/// use tokio_util::sync::CancellationToken;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// let lock = Locker::new(MemoryLock::new())?;
/// let (leader, shutdown) = (lock.leader("billing"), CancellationToken::new());
/// let status = leader.watch();
/// let work = leader.until(shutdown.cancelled()).run(async |term| {
///     println!("leads with token {}", term.fencing_token());
/// #   assert!(status.borrow().is_leader());
///     shutdown.cancel(); // your service does this when it ends
///     std::future::pending().await // your work
/// });
/// work.await?;
/// assert!(!status.borrow().is_leader());
/// # Ok(()) }
/// ```
///
/// # If you know client-go
///
/// | `leaderelection` of client-go | tasklock |
/// |---|---|
/// | `RunOrDie` | `leader.until(stop).run(work)`, which also begins a new term after a loss |
/// | `OnStartedLeading(ctx)` | `work(term)`; `ctx` is `term.cancellation_token()` |
/// | `OnStoppedLeading`, `OnNewLeader` | `leader.watch()` |
/// | `LeaseDuration` | `ttl` |
/// | `RenewDeadline`, `RetryPeriod` | not needed: tasklock renews every third of the ttl |
/// | `ReleaseOnCancel` | always, once the work has ended |
/// | `Identity` | `tasklock::connector(url).await?.owner_name(…)` |
/// | `IsLeader()` | `status.borrow().is_leader()` |
/// | `HealthzAdaptor` | not needed: a leader that cannot renew stops its own work |
/// | `GetLeader()` | `lock.inspect("billing")` |
#[derive(Clone)]
#[must_use = "nothing happens until `until(…).run(…)` is called"]
pub struct Leader {
    lock: KeyLock,
    grace: Duration,
    instant_ends: InstantEnds,
    status: Arc<watch::Sender<Leadership>>,
}

/// What this process knows about an election. Made by [`Leader::watch`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum Leadership {
    /// This process does not take part.
    #[default]
    Idle,
    /// Another process leads, or there is no leader. This information can be a few seconds old.
    Following(Option<Holder>),
    /// This process leads.
    Leading(Term),
}

/// A [`Leader`] that knows when to stop. Made by [`Leader::until`].
#[must_use = "nothing happens until `run` is called"]
pub struct Campaign<S> {
    leader: Leader,
    stop: Pin<Box<S>>,
}

impl Locker {
    /// Creates an election among all processes that use this `key`. The leader holds the lock of `key`.
    pub fn leader(&self, key: impl IntoKey) -> Leader {
        // Candidates are expected to wait, so disable the timeout and the warning about long waits.
        let lock = self.key(key).wait(Wait::Forever).warn_after(Duration::MAX);
        // With the locker's minimum hold, this process would take its own lock back, and nobody else could lead.
        let lock = lock.set(|options| options.min_hold = None);
        Leader {
            lock: without_max_hold(lock),
            grace: Duration::ZERO,
            instant_ends: InstantEnds::default(),
            status: Arc::default(),
        }
    }
}

impl Leader {
    setters!(common and take_over, release_mode);

    /// How long the work may continue after [`step_down`](Leader::step_down), or when the process stops. By default, it
    /// is cancelled at once. The lock is released when the work has ended.
    ///
    /// [`Term::cancellation_token`] is cancelled when this grace period begins.
    ///
    /// With [`max_hold`](Self::max_hold), a grace period also precedes that limit, and takes at most half of
    /// `max_hold`.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Shows whether this process leads, for example to a readiness check, or to a task that writes metrics.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Leadership> {
        self.status.subscribe()
    }

    /// Ends the present term of this process, and waits for its end. Another candidate then leads. This process becomes
    /// a candidate again after 2 s. Use this before a deployment, or to move the leader. Without a term, nothing
    /// happens.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped after its first poll, the term ends in the background.
    pub async fn step_down(&self) {
        let mut status = self.watch();
        let term = match &*status.borrow() {
            Leadership::Leading(term) => term.clone(),
            _ => return,
        };
        term.end.cancel();
        let is_over = |now: &Leadership| !matches!(now, Leadership::Leading(now) if now.end == term.end);
        // The sender lives in `self`, so this does not fail.
        _ = status.wait_for(is_over).await;
    }

    /// Stops the campaign when `stop` completes, for example `tokio::signal::ctrl_c()`.
    ///
    /// Run only one campaign at a time with each `Leader`, because concurrent campaigns would share its status.
    pub fn until<S: Future>(&self, stop: S) -> Campaign<S> {
        Campaign { leader: self.clone(), stop: Box::pin(stop) }
    }

    fn set(self, set: impl Fn(&mut Options)) -> Self {
        Leader { lock: self.lock.set(set), ..self }
    }

    async fn campaign<F, Fut>(
        &self,
        stop: &CancellationToken,
        mut retries: RetryRule<'_>,
        mut work: F,
    ) -> Result<(), LockError>
    where
        F: FnMut(Term) -> Fut,
        Fut: Future<Output = ()>,
    {
        if let (Ok(locker), Ok((key, _))) = (self.lock.locker(), self.lock.wanted()) {
            locker.driver().reporter().audience.observe(&Observed::CampaignStarted { key });
        }
        while let Some(won) = stop.run_until_cancelled(self.win(&mut retries)).await {
            let guard = match won {
                Ok(_) if stop.is_cancelled() => break,
                Ok(guard) => guard,
                Err(LockError::ShutDown) => break,
                Err(error) => return Err(error),
            };
            _ = running::run(guard.into(), self.lock.body_options(), |lease| self.lead(lease, stop, &mut work)).await;
            self.status.send_replace(Leadership::Following(None));
            stop.run_until_cancelled(sleep(BETWEEN_TERMS)).await;
        }
        Ok(())
    }

    /// Waits for the lock, and meanwhile looks up the leader.
    async fn win(&self, retries: &mut RetryRule<'_>) -> Result<Guard, LockError> {
        let locker = self.lock.locker()?;
        let (key, _) = self.lock.wanted()?;
        select! { biased; guard = retries.acquire(&self.lock) => guard, never = self.follow(locker, key) => match never {} }
    }

    async fn follow(&self, locker: &Locker, key: &Key) -> Infallible {
        loop {
            let leader = locker.inspect(key).await.ok().and_then(|state| state.holder);
            self.status.send_if_modified(|status| status.follow(leader.as_deref().cloned()));
            sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    async fn lead<F, Fut>(&self, lease: Lease, stop: &CancellationToken, work: &mut F)
    where
        F: FnMut(Term) -> Fut,
        Fut: Future<Output = ()>,
    {
        let term = Term::new(lease);
        self.status.send_replace(Leadership::Leading(term.clone()));
        let leading = self.lock.locker().ok().map(|locker| Leading::start(locker.driver(), &term));
        let lost = || {
            drop(leading);
            self.status.send_modify(|_| ()); // wake the watchers, so that they check `is_leader` again
        };
        let work = self.instant_ends.watch(&self.lock, Box::pin(work(term.clone())), |()| true);
        term.limit(work, stop, self.grace, lost).await;
    }
}

impl<S: Future> Campaign<S> {
    /// Waits until this process leads, and then calls `work`. Repeats this until it is time to stop.
    ///
    /// - If the lock is lost, `work` is cancelled at its current `.await`.
    /// - After each term, another candidate leads. This process becomes a candidate again after 2 s.
    /// - The lock is released after `work` has ended. Tasks that `work` has spawned must stop with
    ///   [`Term::cancellation_token`].
    ///
    /// This process retries for as long as an outage of the store lasts. Once the store has worked, it also retries
    /// permanent errors, such as missing permissions, for up to two minutes.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`], but only if a retry cannot help.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, `work` is dropped, and the lock is released after the `lock_delay`.
    pub async fn run<F, Fut>(self, mut work: F) -> Result<(), LockError>
    where
        F: FnMut(Term) -> Fut,
        Fut: Future + TermWithoutResult,
    {
        let work = move |term| without_output(work(term));
        let lock = self.leader.lock.clone();
        let warn = |text| log(&lock, text, tracing::Level::WARN);
        run_leader(self, RetryRule::at_start_of_service(&lock, &warn), work).await
    }
}

/// [`Campaign::run`] for `tasklock leader`, which prints warnings and failures. Outages are retried without a time
/// limit.
///
/// # Errors
///
/// As [`Campaign::run`].
pub async fn run_leader<S: Future, F, Fut>(
    campaign: Campaign<S>,
    retries: RetryRule<'_>,
    work: F,
) -> Result<(), LockError>
where
    F: FnMut(Term) -> Fut,
    Fut: Future<Output = ()>,
{
    let Campaign { leader, stop: until } = campaign;
    let stop = CancellationToken::new();
    let driver = leader.lock.locker()?.driver();
    let _idle = Idle(leader.status.clone());
    let mut terms = pin!(leader.campaign(&stop, retries.for_outage(Duration::MAX), work));
    select! {
        biased;
        _ = until => {}
        () = driver.drains() => {}
        ended = &mut terms => return ended,
    }
    stop.cancel();
    terms.await
}

/// Resets the status to `Leadership::Idle` when the campaign ends, even if its future is dropped.
struct Idle(Arc<watch::Sender<Leadership>>);

impl Drop for Idle {
    fn drop(&mut self) {
        self.0.send_replace(Leadership::Idle);
    }
}

impl Leadership {
    /// Returns whether this process leads at this moment. The answer is right even directly after a pause of the
    /// process.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self, Leadership::Leading(term) if term.is_held())
    }

    /// Sets the status to `Following(leader)`. Returns whether that is a change for watchers.
    fn follow(&mut self, leader: Option<Holder>) -> bool {
        let identity = |holder: &Holder| (holder.owner.clone(), holder.token);
        let is_known = matches!(self, Leadership::Following(known)
            if known.as_ref().map(identity) == leader.as_ref().map(identity));
        *self = Leadership::Following(leader);
        !is_known
    }
}

/// For logs.
impl fmt::Display for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Leadership::Idle => f.write_str("takes no part"),
            Leadership::Following(None) => f.write_str("waits for a leader"),
            Leadership::Following(Some(leader)) => write!(f, "follows {}", leader.owner),
            Leadership::Leading(term) => write!(f, "leads with token {}", term.fencing_token()),
        }
    }
}

impl fmt::Debug for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leader")
            .field("lock", &self.lock)
            .field("status", &*self.status.borrow())
            .finish_non_exhaustive()
    }
}

impl<S> fmt::Debug for Campaign<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Campaign").field("leader", &self.leader).finish_non_exhaustive()
    }
}

/// Reports `TermStarted` when created, and `TermEnded` when dropped.
struct Leading<'a> {
    driver: &'a Driver,
    lease: &'a Lease,
}

impl<'a> Leading<'a> {
    fn start(driver: &'a Driver, lease: &'a Lease) -> Self {
        driver.reporter().audience.observe(&Observed::TermStarted { key: lease.key(), token: lease.fencing_token() });
        Leading { driver, lease }
    }
}

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        self.driver.reporter().audience.observe(&Observed::TermEnded { key: self.lease.key(), led: self.lease.held() });
    }
}
