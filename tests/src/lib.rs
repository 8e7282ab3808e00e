//! The harness of the integration tests: [`servers`], [`processes`], and the scenarios that all stores run ([`shared`]).
//!
//! Modules that need `/proc`, signals, `fork` or a shell are compiled only for Linux.

#[cfg(any(feature = "dynamodb-fixture", feature = "s3-fixture"))]
pub mod aws;
pub mod cancellation;
pub mod child;
mod forward;
pub mod load;
pub mod local;
#[cfg(doctest)]
mod pages;
#[cfg(target_os = "linux")]
pub mod partitions;
pub mod pools;
pub mod processes;
pub mod records;
pub mod saved;
mod scene;
#[cfg(feature = "redis-fixture")]
pub mod script;
pub mod secrets;
pub mod servers;
pub mod shared;
mod shell;
pub mod wait_queue;

use std::{
    cell::RefCell,
    fmt,
    future::pending,
    sync::{Arc, Mutex, Once, PoisonError},
    time::Duration,
};

use tasklock::{
    Locker, LossReason, MemoryLock, Observed, Observer, Reach,
    backend::{
        AcquireReply, AsyncLock, BackendError, Capabilities, Claim, Clock, Expiry, Grant, ReleaseReply, RenewReply,
        Request, StepResult, Validity, WaitReply,
    },
    inspect::LockState,
    keys::Key,
    testing::{Faults, Faulty},
};
use tracing_subscriber::layer::SubscriberExt as _;

pub use crate::{
    scene::{Scene, until_waiting},
    shell::{Shell, status, text},
};

/// A name that no other test uses.
#[must_use]
pub fn name(what: &str) -> String {
    format!("{what}@{}", tasklock::backend::LeaseId::fresh())
}

/// Waits until a condition is true, for at most a minute.
///
/// # Panics
///
/// If the condition is still false after a minute.
pub async fn eventually(what: &str, is_so: impl AsyncFn() -> bool) {
    let start = std::time::Instant::now();
    let so = async {
        while !is_so().await {
            // A check may cost a request, so a long wait has long pauses.
            let pause = (start.elapsed() / 20).clamp(Duration::from_millis(2), Duration::from_millis(100));
            tokio::time::sleep(pause).await;
        }
    };
    assert!(tokio::time::timeout(servers::PATIENCE, so).await.is_ok(), "still not true after a minute: {what}");
}

/// Repeats `connect` after a temporary error, because a busy machine can exceed a short `timeout` in the address.
///
/// # Panics
///
/// After a permanent error, or after a minute.
pub async fn connected<T, F: Future<Output = Result<T, tasklock::LockError>>>(connect: impl Fn() -> F) -> T {
    let attempts = async {
        loop {
            match connect().await {
                Ok(client) => break client,
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
        }
    };
    soon("a connection", attempts).await
}

/// Awaits a future for at most a minute.
///
/// # Panics
///
/// If the future is not ready within a minute.
pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(servers::PATIENCE, future)
        .await
        .unwrap_or_else(|_| panic!("did not happen within a minute: {what}"))
}

/// A locker on a store in memory, and the faults of its calls.
#[must_use]
pub fn faulty() -> (Locker, Faults, MemoryLock) {
    faulty_with(|builder| builder)
}

/// Like [`faulty`], with options for the locker.
///
/// # Panics
///
/// If the options are invalid.
#[must_use]
pub fn faulty_with(
    set: impl FnOnce(tasklock::LockerBuilder) -> tasklock::LockerBuilder,
) -> (Locker, Faults, MemoryLock) {
    let store = MemoryLock::new();
    let (backend, faults) = Faulty::new(store.clone());
    (set(Locker::builder(backend)).build().expect("a locker"), faults, store)
}

/// A second locker on the same store.
///
/// # Panics
///
/// Outside a runtime.
#[must_use]
pub fn other(store: &MemoryLock) -> Locker {
    Locker::new(store.clone()).expect("a locker")
}

/// A store that cannot notify waiters and has no wait queue, like a directory of files.
#[derive(Debug)]
pub struct Polled {
    inner: MemoryLock,
    capabilities: Capabilities,
}

impl Polled {
    /// Wraps a store in memory.
    #[must_use]
    pub fn new(inner: MemoryLock) -> Self {
        let capabilities = inner.capabilities().clone().notifies(false).fair(false).reach(Reach::Host);
        let capabilities = capabilities.expiry(Expiry::Process);
        Polled { inner, capabilities }
    }
}

impl AsyncLock for Polled {
    crate::forward!(inner: renew, release, inspect, ping, extensions);

    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        let mut request = request.clone();
        request.intent = tasklock::backend::Intent::Try;
        Ok(match self.inner.try_acquire(&request).await? {
            AcquireReply::Busy(busy) => AcquireReply::Busy(tasklock::backend::Busy::new(busy.holder, None)),
            granted => granted,
        })
    }

    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        self.inner.release_now(claim)
    }
}

/// A backend without a store. A function answers each attempt, and each waiter gets a provisional grant for one second.
#[derive(Clone)]
pub struct Script(Arc<Lines>);

struct Lines {
    attempt: Box<dyn Fn(&Request) -> AcquireReply + Send + Sync>,
    push: bool,
    plan: Mutex<Plan>,
}

#[derive(Clone, Default)]
struct Plan {
    attempts: usize,
    renewals: usize,
    refuse: usize,
    hang: Option<String>,
    answer: Option<RenewReply>,
}

impl Script {
    /// Answers each attempt with this function.
    #[must_use]
    pub fn new(attempt: impl Fn(&Request) -> AcquireReply + Send + Sync + 'static) -> Self {
        Script(Arc::new(Lines { attempt: Box::new(attempt), push: true, plan: Mutex::default() }))
    }

    /// Never grants the lock to a waiter.
    ///
    /// # Panics
    ///
    /// If the backend is already in use.
    #[must_use]
    pub fn without_push(self) -> Self {
        let mut lines = Arc::into_inner(self.0).expect("not in use");
        lines.push = false;
        Script(Arc::new(lines))
    }

    /// Makes the next `count` calls to renew fail.
    pub fn refuse_renewals(&self, count: usize) {
        self.plan(|plan| plan.refuse = count);
    }

    /// Never answers a call that renews this key, even if it also renews other keys.
    pub fn hang_renewals_of(&self, key: &str) {
        self.plan(|plan| plan.hang = Some(key.to_owned()));
    }

    /// Ends the effect of [`hang_renewals_of`](Self::hang_renewals_of) for later calls.
    pub fn answer_all_renewals(&self) {
        self.plan(|plan| plan.hang = None);
    }

    /// Answers all renewals with this reply.
    pub fn answer_renewals(&self, answer: RenewReply) {
        self.plan(|plan| plan.answer = Some(answer));
    }

    /// The number of attempts so far.
    #[must_use]
    pub fn attempts(&self) -> usize {
        self.plan(|plan| plan.attempts)
    }

    /// The number of calls to renew so far.
    #[must_use]
    pub fn renewals(&self) -> usize {
        self.plan(|plan| plan.renewals)
    }

    fn plan<T>(&self, with: impl FnOnce(&mut Plan) -> T) -> T {
        with(&mut self.0.plan.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl AsyncLock for Script {
    fn capabilities(&self) -> &Capabilities {
        const PUSH: &Capabilities = &Capabilities::new("script").notifies(true);
        PUSH
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        self.plan(|plan| plan.attempts += 1);
        Ok((self.0.attempt)(request))
    }

    async fn wait(&self, _: &Request) -> StepResult<WaitReply> {
        if !self.0.push {
            return pending().await;
        }
        let until = Clock::current().now().after(Duration::from_secs(1));
        Ok(WaitReply::Granted(Grant::new(None, Validity::Until(until)).provisional()))
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let plan = self.plan(|plan| {
            plan.renewals += 1;
            let before = plan.clone();
            plan.refuse = plan.refuse.saturating_sub(1);
            before
        });
        if plan.hang.is_some_and(|key| claims.iter().any(|claim| claim.key.as_str() == key)) {
            return pending().await;
        }
        if plan.refuse > 0 {
            return claims.iter().map(|_| Err(BackendError::transient("refused"))).collect();
        }
        let answer = plan.answer.unwrap_or(RenewReply::held(Validity::Session, None));
        claims.iter().map(|_| Ok(answer)).collect()
    }

    async fn release(&self, _: &Claim) -> StepResult<ReleaseReply> {
        Ok(ReleaseReply::Released)
    }

    async fn inspect(&self, _: &Key) -> StepResult<LockState> {
        Ok(LockState::default())
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(())
    }
}

impl fmt::Debug for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Script").finish_non_exhaustive()
    }
}

/// Records events or log lines as text.
#[derive(Clone, Debug, Default)]
pub struct Seen(Arc<Mutex<Vec<String>>>);

impl Seen {
    /// All lines so far.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How many lines contain `part`.
    #[must_use]
    pub fn count(&self, part: &str) -> usize {
        self.lines().iter().filter(|line| line.contains(part)).count()
    }

    fn add(&self, line: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(line);
    }
}

impl Observer for Seen {
    fn observe(&self, event: &Observed<'_>) {
        self.add(match event {
            Observed::Waiting { key, .. } => format!("waiting {key}"),
            Observed::Acquired { key, .. } => format!("acquired {key}"),
            Observed::TimedOut { key, .. } => format!("timed out {key}"),
            Observed::Renewed { key, error, .. } => format!("renewed {key} {}", error.is_none()),
            Observed::Lost { key, reason, .. } => format!("lost {key} {reason:?}"),
            Observed::Released { key, outcome, .. } => format!("released {key} {outcome:?}"),
            other => format!("{other:?}"),
        });
    }
}

thread_local! {
    static GATHERED: RefCell<Option<Seen>> = const { RefCell::new(None) };
}

/// Records the log of the current thread until the returned guard is dropped.
///
/// All tests share one subscriber. With a subscriber for each parallel test, tracing sometimes drops events.
#[must_use]
pub fn logged() -> (Seen, Gathering) {
    static LISTEN: Once = Once::new();
    LISTEN.call_once(|| {
        let _ = tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Gather));
    });
    let seen = Seen::default();
    GATHERED.set(Some(seen.clone()));
    (seen, Gathering)
}

/// Stops the recording when dropped.
#[derive(Debug)]
pub struct Gathering;

impl Drop for Gathering {
    fn drop(&mut self) {
        GATHERED.set(None);
    }
}

struct Gather;

impl<S: tracing::Subscriber> tracing_subscriber::Layer<S> for Gather {
    fn on_event(&self, event: &tracing::Event<'_>, _: tracing_subscriber::layer::Context<'_, S>) {
        struct Text(String);
        impl tracing::field::Visit for Text {
            fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn std::fmt::Debug) {
                self.0.push_str(&format!(" {}={value:?}", field.name()));
            }
        }
        // A thread that is ending has no thread-locals.
        let Ok(Some(seen)) = GATHERED.try_with(|gathered| gathered.borrow().clone()) else { return };
        let mut text = Text(format!("{} {}", event.metadata().level(), event.metadata().target()));
        event.record(&mut text);
        seen.add(text.0);
    }
}

/// Whether this is [`tasklock::LockError::Lost`] for this reason.
#[must_use]
pub fn is_lost<T>(outcome: &Result<T, tasklock::LockError>, why: LossReason) -> bool {
    matches!(outcome, Err(tasklock::LockError::Lost { reason, .. }) if *reason == why)
}

/// Polls a future once, with a waker that does nothing. Returns whether the future is ready.
pub fn poll_once<F: Future>(future: std::pin::Pin<&mut F>) -> bool {
    future.poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_ready()
}

/// Random numbers that repeat for the same seed.
#[derive(Debug)]
pub struct Random(fastrand::Rng);

impl Random {
    /// Begins the numbers of this seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Random(fastrand::Rng::with_seed(seed))
    }

    /// Returns the next number, which is less than `below`.
    pub fn next(&mut self, below: u64) -> u64 {
        self.0.u64(..below)
    }

    /// Returns one of these.
    pub fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.next(choices.len() as u64) as usize]
    }
}

/// Runs a test in a thread. Returns `None` if the test takes longer than `limit`.
pub fn ends_within<T: Send + 'static>(limit: Duration, test: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, is_done) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let _ = done.send(test());
    });
    is_done.recv_timeout(limit).ok()
}
