//! The options of a locker and of a single call, and their limits.

use std::{borrow::Cow, time::Duration};

use tokio::runtime::Handle;

use crate::{
    error::lock_error::InvalidOption,
    model::{
        holder::Owner,
        key::name::Key,
        mode::{Choice, Mode},
    },
    policy::retry::RetryPolicy,
    runtime::clock::Mono,
};

/// The shortest and longest lease.
pub(crate) const TTL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(24 * 3600));
pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// How long a store that may have lost leases grants no new one. PostgreSQL's schema has this default, too.
pub const DEFAULT_QUARANTINE: Duration = DEFAULT_TTL;
/// The longest quarantine, which outlasts any lease.
pub const LONGEST_QUARANTINE: Duration = TTL.1;
/// The longest bounded wait.
pub const LONGEST_WAIT: Duration = Duration::from_secs(30 * 24 * 3600);

/// How long a lease lasts without a renewal: 30 s by default, and 50 ms to 24 h.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ttl {
    /// The lease expires after this time.
    For(Duration),
    /// The lease does not expire. If its holder dies, the lock stays taken until an operator breaks it.
    ///
    /// On Redis, the acquisition takes a second round trip, which makes the lease permanent.
    Never,
}

impl Ttl {
    /// Returns the length, or `None` for [`Ttl::Never`].
    #[must_use]
    pub fn duration(self) -> Option<Duration> {
        match self {
            Ttl::For(d) => Some(d),
            Ttl::Never => None,
        }
    }

    /// The length, or [`Duration::MAX`] for [`Ttl::Never`].
    pub(crate) fn length(self) -> Duration {
        self.duration().unwrap_or(Duration::MAX)
    }

    pub(crate) fn check(self) -> Result<(), InvalidOption> {
        match self {
            Ttl::For(d) if d < TTL.0 || d > TTL.1 => {
                Err(InvalidOption::new("ttl", d, "must be between 50 ms and 24 h, or `Ttl::Never`"))
            }
            _ => Ok(()),
        }
    }
}

impl From<Duration> for Ttl {
    fn from(d: Duration) -> Self {
        Ttl::For(d)
    }
}

/// How long an acquisition waits for a held lock. There is no limit by default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Makes one attempt and does not wait.
    Try,
    /// Waits for this time, at most 30 days. Zero means one attempt.
    For(Duration),
    /// Waits until the lock is free.
    Forever,
}

impl From<Duration> for Wait {
    fn from(d: Duration) -> Self {
        if d.is_zero() { Wait::Try } else { Wait::For(d) }
    }
}

/// How often a lease is renewed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renew {
    /// Every third of the ttl. On a store with a [quarantine](crate::backend::Capabilities::quarantines), at least every
    /// 10 s, so that a holder learns of a lost lock before the quarantine ends.
    Auto,
    /// At this interval, at most two thirds of the ttl.
    Every(Duration),
    /// Never. The lease expires after its ttl, unless you call [`Guard::extend`](crate::Guard::extend).
    Off,
}

/// What happens to the body of `synchronized` if its lock is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnLost {
    /// tasklock drops the body at its current `.await`. The call returns [`LockError::Lost`](crate::LockError::Lost).
    Cancel,
    /// The body runs to its end, possibly concurrently with the next holder. Only fencing tokens then protect the data.
    Finish,
}

/// Whether `synchronized` waits for the release after its body has ended, and whether
/// [a blocking guard](crate::blocking#dropping-a-guard) does when it is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReleaseMode {
    /// Waits until the store has released the lock, at most 5 s.
    Await,
    /// Returns at once and releases the lock in the background. This saves the time of one call to the store.
    Background,
}

/// The order in which several processes get a lock that all of them wait for. This is an option of the locker.
///
/// Tasks of one locker are served in order, although readers that wait together may change places. But if callers keep
/// timing out on a key, as in an overload, waiters near their timeout are passed over. [`Strict`](Fairness::Strict) keeps
/// the order even then, on every store. It therefore needs a `wait` below your timeout, or most calls fail in an overload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Fairness {
    /// The default. A process may serve several of its own waiters before other processes. This needs few calls to the
    /// store, so a contended lock has many times the throughput.
    ///
    /// Other processes wait at most 10 ms, plus the current task, plus one round of 64 local waiters. Then the
    /// processes take turns: each has one waiter in the store's queue, or up to 64 readers.
    #[default]
    Bounded,
    /// FIFO order across all tasks of all processes. Every task joins the store's queue, so every acquisition and every
    /// release is a call to the store.
    ///
    /// This works on `memory:` and Redis, and on Kubernetes, S3, MySQL and etcd. It orders no processes on other stores, on
    /// Redis without notifications, or with `queue=off`, because the backend must declare both
    /// [`fair`](crate::backend::Capabilities::fair) and
    /// [`reserves_tokens`](crate::backend::Capabilities::reserves_tokens).
    Strict,
}

/// What happens if bodies wait for each other's locks. This is an option of the locker.
///
#[doc = include_str!("../locker/deadlock/rules.markdown")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum OnDeadlock {
    /// tasklock logs an error and reports [`Observed::Deadlock`](crate::Observed::Deadlock). All tasks continue to
    /// wait.
    Log,
    /// The default. As `Log`, and one waiting call in the cycle fails with
    /// [`LockError::Deadlock`](crate::LockError::Deadlock). The other tasks continue when the body that made this call
    /// has ended.
    ///
    /// If the cycle has time limits, the earliest limit decides which call fails. For a `max_hold`, the call inside
    /// that lock's body fails. For the limit of a waiting call, that call fails early with its usual
    /// [`LockError::Timeout`](crate::LockError::Timeout).
    #[default]
    Fail,
}

/// All options of one acquisition.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // the methods that set the options describe them
pub struct Options {
    pub mode: Mode,
    pub ttl: Ttl,
    pub wait: Wait,
    /// The time that `all` has spent on its earlier keys. `wait` is the time that remains.
    pub wait_spent: Duration,
    pub take_over: bool,
    pub retry: RetryPolicy,
    pub renew: Renew,
    pub max_hold: Option<Duration>,
    pub min_hold: Option<Duration>,
    pub lock_delay: Duration,
    pub on_lost: OnLost,
    pub on_deadlock: OnDeadlock,
    pub release: ReleaseMode,
    pub detach_on: Option<Handle>,
    pub owner: Owner,
    pub choice: Choice,
    /// How long an acquisition retries while the store fails.
    pub patience: Duration,
    /// How long a task waits before a warning with the holder's name is logged.
    pub warn_after: Duration,
}

impl Options {
    /// The default options.
    pub fn new(owner: Owner) -> Self {
        Options {
            mode: Mode::Exclusive,
            ttl: Ttl::For(DEFAULT_TTL),
            wait: Wait::Forever,
            wait_spent: Duration::ZERO,
            take_over: false,
            retry: RetryPolicy::default(),
            renew: Renew::Auto,
            max_hold: None,
            min_hold: None,
            lock_delay: Duration::from_millis(500),
            on_lost: OnLost::Cancel,
            on_deadlock: OnDeadlock::default(),
            release: ReleaseMode::Await,
            detach_on: None,
            owner,
            choice: Choice::Any,
            patience: Duration::from_secs(10),
            warn_after: Duration::from_secs(30),
        }
    }

    /// Whether `self` and `other` need the same request to the store, so that one lease can serve a task with either.
    pub(crate) fn needs_same_request(&self, other: &Options) -> bool {
        let equal = |other: &Options| {
            self.ttl == other.ttl && self.mode == other.mode && self.owner == other.owner && self.choice == other.choice
        };
        std::ptr::eq(self, other) || equal(other)
    }

    /// The `lock_delay`, or zero for readers and for one of several permits, which protect no write.
    pub(crate) fn effective_lock_delay(&self) -> Duration {
        if self.mode.is_sole() { self.lock_delay } else { Duration::ZERO }
    }

    /// Whether the call makes one attempt, and does not wait for a held lock.
    pub fn is_try(&self) -> bool {
        matches!(self.wait, Wait::Try | Wait::For(Duration::ZERO))
    }

    /// Whether the lease ends after its ttl, because it is not renewed.
    pub(crate) fn expires(&self) -> bool {
        self.renew == Renew::Off && self.ttl != Ttl::Never
    }

    /// Returns when an acquisition that began at `started` times out.
    pub fn end_of_wait(&self, started: Mono) -> Mono {
        match self.wait {
            Wait::For(wait) if !wait.is_zero() => started.after(wait),
            _ => Mono::NEVER,
        }
    }

    /// Returns when a call that began at `started` stops waiting for admission.
    pub(crate) fn end_of_queueing(&self, started: Mono) -> Mono {
        if self.is_try() { started.after(self.patience) } else { self.end_of_wait(started) }
    }

    /// Returns the key of the wait queue in this process. Waiters for a specific member of a pool have their own queue,
    /// so that they do not delay other waiters.
    pub(crate) fn queue_key<'a>(&self, key: &'a Key) -> Cow<'a, Key> {
        self.choice.named().map_or(Cow::Borrowed(key), |member| Cow::Owned(key.of_member(member)))
    }

    pub(crate) fn check(&self) -> Result<(), InvalidOption> {
        self.ttl.check()?;
        self.retry.check()?;
        if let Wait::For(d) = self.wait
            && d > LONGEST_WAIT
        {
            return Err(InvalidOption::new("wait", d, "a bounded wait must be at most 30 days; use `Wait::Forever`"));
        }
        if let Renew::Every(d) = self.renew {
            let ttl = self.ttl.length();
            if d < Duration::from_millis(1) {
                return Err(InvalidOption::new("renew", d, "must be at least 1 ms"));
            }
            if d > ttl / 3 * 2 {
                return Err(InvalidOption::new(
                    "renew",
                    d,
                    format!("must be at most two thirds of the ttl of {ttl:?}"),
                ));
            }
        }
        if let Some(d) = self.max_hold
            && d < TTL.0
        {
            return Err(InvalidOption::new("max_hold", d, "must be at least 50 ms"));
        }
        if let Some(d) = self.min_hold {
            let unrenewed = if self.renew == Renew::Off { self.ttl.duration() } else { None };
            let limits = [
                (Some(TTL.1), "the limit"),
                (self.max_hold, "`max_hold`"),
                (unrenewed, "the `ttl` of a lease that is not renewed"),
            ];
            for (limit, name) in limits {
                if let Some(limit) = limit.filter(|limit| d > *limit) {
                    return Err(InvalidOption::new(
                        "min_hold",
                        d,
                        format!("must not be longer than {name}, {limit:?}"),
                    ));
                }
            }
        }
        if self.lock_delay > Duration::from_secs(60) {
            return Err(InvalidOption::new("lock_delay", self.lock_delay, "must be at most 1 min"));
        }
        if self.patience > LONGEST_WAIT {
            return Err(InvalidOption::new("patience", self.patience, "must be at most 30 days"));
        }
        if self.warn_after.is_zero() {
            return Err(InvalidOption::new("warn_after", self.warn_after, "must be greater than 0"));
        }
        Ok(())
    }
}

/// The option methods of a locker's builder and of every lock. The type needs a method `set`. If a lock has an invalid
/// option, its next acquisition returns the error.
///
/// A type that cannot obey all options takes the `common` ones, and names the others.
macro_rules! setters {
    () => {
        $crate::policy::options::setters!(common and wait, take_over, min_hold, release_mode);
    };
    (only wait) => {
        /// The longest wait for a lock, up to 30 days. There is no limit by default. Zero means one attempt.
        pub fn wait(self, wait: impl Into<$crate::policy::options::Wait>) -> Self {
            let wait = wait.into();
            self.set(|options| options.wait = wait)
        }
    };
    (only take_over) => {
        /// Whether to take over the lock of a holder that seems dead, instead of giving up: off by default. The call
        /// first observes the holder, so it can exceed its `wait` by one ttl of that holder.
        ///
        /// This option is only needed for leases that do not record their expiry. The manual's page "Limits of single
        /// stores" lists these cases.
        pub fn take_over(self, take_over: bool) -> Self {
            self.set(|options| options.take_over = take_over)
        }
    };
    (only min_hold) => {
        /// The shortest time a lock stays taken: none by default. An earlier release is deferred in the background. For
        /// work that shall run once per interval, use [`Locker::once`](crate::Locker::once): it remembers what is done,
        /// and needs no minimum hold.
        ///
        /// The limit is 24 h, or `max_hold` if that is shorter. Without renewal, the ttl is also a limit.
        pub fn min_hold(self, min: std::time::Duration) -> Self {
            self.set(|options| options.min_hold = Some(min))
        }
    };
    (only release_mode) => {
        /// Whether `synchronized` waits for the release after its body has ended. It does by default.
        pub fn release_mode(self, mode: $crate::policy::options::ReleaseMode) -> Self {
            self.set(|options| options.release = mode)
        }
    };
    (common $(and $($further:ident),+)?) => {
        $($($crate::policy::options::setters!(only $further);)+)?

        /// How long a lease lasts without a renewal: 30 s by default, and 50 ms to 24 h or `Ttl::Never`.
        pub fn ttl(self, ttl: impl Into<$crate::policy::options::Ttl>) -> Self {
            let ttl = ttl.into();
            self.set(|options| options.ttl = ttl)
        }

        /// The backoff between attempts, if the store does not notify waiters: 10 ms by default, growing to 1 s.
        pub fn retry(self, retry: $crate::policy::retry::RetryPolicy) -> Self {
            self.set(|options| options.retry = retry)
        }

        /// How often leases are renewed: every third of the ttl by default, at least every two thirds, or never.
        pub fn renew(self, renew: $crate::policy::options::Renew) -> Self {
            self.set(|options| options.renew = renew)
        }

        /// The longest time a lock stays taken, even with renewals: at least 50 ms. There is no limit by default. After
        /// that time, its holder loses the lock.
        ///
        /// If that cancels a body, the next waiter gets the lock after the `lock_delay`. If the holder keeps running,
        /// as under a guard, the next waiter gets the lock at most 100 ms later, and both run concurrently.
        pub fn max_hold(self, max: std::time::Duration) -> Self {
            self.set(|options| options.max_hold = Some(max))
        }

        /// How long a lock stays taken after its body was cancelled halfway: 500 ms by default, and at most 1 min. In
        /// that time, a write that the body has sent can land before the next holder reads. Waiters wait, and tries fail.
        /// Readers have no delay, nor has a semaphore with several permits. A guard has it only if tasklock cancels the work
        /// around it: a body, a job, a leader, a shard, or a request under the layer.
        pub fn lock_delay(self, delay: std::time::Duration) -> Self {
            self.set(|options| options.lock_delay = delay)
        }

        /// What happens to the body of `synchronized` if its lock is lost. By default, tasklock cancels the body.
        pub fn on_lost(self, on_lost: $crate::policy::options::OnLost) -> Self {
            self.set(|options| options.on_lost = on_lost)
        }

        /// The runtime in which [detached bodies](crate::Locker::synchronized_detached) run: that of their caller by
        /// default.
        ///
        /// Set it if the caller's runtime can end before the body does. For example, each worker of actix-web has a
        /// runtime that ends when the server stops. Pass `Handle::current()` from `main`.
        pub fn detach_on(self, runtime: tokio::runtime::Handle) -> Self {
            self.set(|options| options.detach_on = Some(runtime.clone()))
        }

        /// How long an acquisition retries while the store does not answer: 10 s by default, and at most 30 days. If a
        /// call to the store hangs, the acquisition takes at least 5 s. If it waits behind another task of this
        /// process, the failures of that task count, too.
        ///
        /// It also limits how long a call such as `try_acquire` is queued while this process has too many calls in
        /// flight.
        pub fn patience(self, patience: std::time::Duration) -> Self {
            self.set(|options| options.patience = patience)
        }

        /// How long a task waits before a warning with the holder's name is logged: 30 s by default. Further warnings
        /// follow, each after twice the time.
        pub fn warn_after(self, after: std::time::Duration) -> Self {
            self.set(|options| options.warn_after = after)
        }
    };
}
pub(crate) use setters;

#[cfg(test)]
mod tests {
    use super::*;

    fn with(set: impl FnOnce(&mut Options)) -> Result<(), InvalidOption> {
        let mut options = Options::new(Owner::named("test"));
        set(&mut options);
        options.check()
    }

    #[test]
    fn limits_are_named() {
        assert!(with(|_| ()).is_ok());
        assert!(with(|o| o.ttl = Ttl::Never).is_ok());
        let e = with(|o| o.ttl = Duration::from_millis(49).into()).unwrap_err();
        assert!(e.to_string().contains("49ms") && e.to_string().contains("50 ms"), "{e}");
        assert!(with(|o| o.ttl = Duration::ZERO.into()).is_err());
        assert!(with(|o| o.ttl = Duration::from_secs(86_401).into()).is_err());
        assert!(with(|o| o.wait = Duration::MAX.into()).is_err());
        assert!(with(|o| o.renew = Renew::Every(Duration::from_secs(30))).is_err());
        assert!(with(|o| o.renew = Renew::Every(Duration::ZERO)).is_err());
        assert!(with(|o| (o.ttl, o.renew) = (Ttl::Never, Renew::Every(Duration::ZERO))).is_err());
        assert!(with(|o| o.max_hold = Some(Duration::from_millis(1))).is_err());
        assert!(with(|o| o.min_hold = Some(Duration::from_secs(3600))).is_ok());
        assert!(with(|o| o.min_hold = Some(Duration::from_secs(86_401))).is_err());
        let e = with(|o| (o.min_hold, o.renew) = (Some(Duration::from_secs(31)), Renew::Off)).unwrap_err();
        assert!(e.to_string().contains("min_hold = 31s") && e.to_string().contains("30s"), "{e}");
        let e = with(|o| (o.min_hold, o.max_hold) = (Some(Duration::from_secs(3)), Some(Duration::from_secs(2))));
        assert!(e.is_err());
        assert!(with(|o| o.patience = Duration::MAX).is_err());
        assert_eq!(Wait::from(Duration::ZERO), Wait::Try);
    }
}
