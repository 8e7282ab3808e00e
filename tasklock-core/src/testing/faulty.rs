//! [`Faulty`], a backend whose calls fail as planned.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    future::{Future, pending},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::Notify;

use crate::{
    backend::{
        AcquireAll, AcquireAllReply, AcquireReply, AsyncLock, BoxFuture, Capabilities, Claim, Event, Extensions, Page,
        PoolChange, PoolStore, ReleaseReply, RenewReply, Request, StepResult, Transfer, TransferReply, ValueChange,
        ValueStore, WaitReply, pool_store::Health,
    },
    error::backend_error::BackendError,
    model::{ending::LossReason, holder::LockState, key::name::Key, lease_id::LeaseId},
    policy::options::Ttl,
    runtime::mutex,
};

/// How one call fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The request does not reach the store. The call returns a transient error.
    Refuse,
    /// As `Refuse`, with the error of a [quarantine](crate::LockError::is_quarantined) that lasts for this time.
    Quarantine(Duration),
    /// The request does not reach the store. The call returns a permanent error.
    Fatal,
    /// The store carries out the request, but the reply is lost.
    LoseReply,
    /// The request reaches the store after this time.
    DelayRequest(Duration),
    /// The reply arrives after this time.
    DelayReply(Duration),
    /// The request reaches the store twice. The call returns the first reply.
    Duplicate,
    /// The request reaches the store twice. The call returns the second reply, as if a client library had retried it.
    Repeat,
    /// The call returns at once, as if the reply were lost. The request reaches the store after this time.
    Straggle(Duration),
    /// The request does not reach the store, and the call never returns.
    Hang,
}

/// The method that a fault applies to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Op {
    /// [`AsyncLock::try_acquire`].
    TryAcquire,
    /// [`AcquireAll::try_acquire_all`].
    TryAcquireAll,
    /// [`AsyncLock::wait`]. Only [`Fault::Refuse`] and [`Fault::Hang`] have an effect.
    Wait,
    /// [`AsyncLock::renew`], [`ValueStore::update`] and [`Transfer::transfer`].
    Renew,
    /// [`AsyncLock::release`].
    Release,
    /// [`AsyncLock::inspect`].
    Inspect,
    /// [`PoolStore::change`].
    ChangePool,
    /// [`AsyncLock::ping`].
    Ping,
    /// [`ValueStore::value`].
    Value,
    /// [`ValueStore::change`].
    Change,
}

/// A recorded call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// The method.
    pub op: Op,
    /// The lease ID. A call for several leases is recorded once for each.
    pub lease_id: LeaseId,
}

/// Plans the faults of a [`Faulty`] backend, and records its calls. Cheap to clone.
#[derive(Clone, Default)]
pub struct Faults(Arc<Board>);

#[derive(Default)]
struct Board {
    plan: Mutex<Plan>,
    event_added: Notify,
}

#[derive(Default)]
struct Plan {
    next: HashMap<Op, VecDeque<Option<Fault>>>,
    always: HashMap<Op, Fault>,
    calls: Vec<Call>,
    reached: Vec<Call>,
    events: VecDeque<Event>,
}

impl Faults {
    /// Plans a fault for the next call of this method. Several planned faults apply to consecutive calls.
    pub fn next(&self, op: Op, fault: Fault) {
        self.plan().next.entry(op).or_default().push_back(Some(fault));
    }

    /// Lets this number of calls succeed before the next planned fault.
    pub fn skip(&self, op: Op, calls: usize) {
        self.plan().next.entry(op).or_default().extend(std::iter::repeat_n(None, calls));
    }

    /// Sets the fault of every further call of this method, after the planned ones.
    pub fn always(&self, op: Op, fault: Fault) {
        self.plan().always.insert(op, fault);
    }

    /// Removes all faults.
    pub fn clear(&self) {
        let mut plan = self.plan();
        plan.next.clear();
        plan.always.clear();
    }

    /// Returns all calls with a lease ID, in the order of their start.
    #[must_use]
    pub fn calls(&self) -> Vec<Call> {
        self.plan().calls.clone()
    }

    /// Returns the calls with a lease ID that have reached the store, in the order of their arrival.
    #[must_use]
    pub fn reached(&self) -> Vec<Call> {
        self.plan().reached.clone()
    }

    /// Returns the number of calls of this method. Only methods with a lease ID are counted.
    #[must_use]
    pub fn count(&self, op: Op) -> usize {
        self.plan().calls.iter().filter(|call| call.op == op).count()
    }

    /// Makes the backend report that the lease with this ID is lost.
    pub fn lose(&self, lease_id: LeaseId, reason: LossReason) {
        self.push_event(Event::Lost(lease_id, reason));
    }

    /// Makes the backend report that notifications may be lost.
    pub fn recheck(&self) {
        self.push_event(Event::Recheck);
    }

    fn push_event(&self, event: Event) {
        self.plan().events.push_back(event);
        self.0.event_added.notify_one();
    }

    fn begin(&self, op: Op, lease_id: Option<LeaseId>) -> Option<Fault> {
        let mut plan = self.plan();
        plan.calls.extend(lease_id.map(|lease_id| Call { op, lease_id }));
        let planned = plan.next.get_mut(&op).and_then(VecDeque::pop_front);
        planned.unwrap_or_else(|| plan.always.get(&op).copied())
    }

    fn reach(&self, op: Op, lease_ids: impl IntoIterator<Item = LeaseId>) {
        self.plan().reached.extend(lease_ids.into_iter().map(|lease_id| Call { op, lease_id }));
    }

    fn plan(&self) -> MutexGuard<'_, Plan> {
        mutex::lock(&self.0.plan)
    }
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Faults").field("calls", &self.plan().calls.len()).finish_non_exhaustive()
    }
}

/// Wraps a backend, and makes its calls fail as planned with [`Faults`].
///
/// This backend has no `try_acquire_now` and no `release_now`, so that every call can fail.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{LockError, Locker, MemoryLock, testing::{Fault, Faulty, Op}};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
/// let (backend, faults) = Faulty::new(MemoryLock::new());
/// let lock = Locker::new(backend)?;
/// faults.next(Op::TryAcquire, Fault::LoseReply);
/// let guard = lock.acquire("job=7").await?; // a lost reply costs no lock
/// assert_eq!(faults.count(Op::TryAcquire), 2);
/// # drop(guard);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Faulty<B> {
    inner: Arc<B>,
    faults: Faults,
}

impl<B: AsyncLock> Faulty<B> {
    /// Wraps a backend. Use the returned `Faults` to plan its faults.
    pub fn new(inner: B) -> (Self, Faults) {
        let faults = Faults::default();
        (Faulty { inner: Arc::new(inner), faults: faults.clone() }, faults)
    }

    async fn send<T, F>(&self, fault: Option<Fault>, call: impl Fn(Arc<B>) -> F + Send + Sync) -> StepResult<T>
    where
        F: Future<Output = StepResult<T>> + Send + 'static,
        T: Send + 'static,
    {
        let call = || call(self.inner.clone());
        let lost = || BackendError::unknown("injected: the reply is lost");
        match fault {
            None => call().await,
            Some(Fault::Refuse) => Err(BackendError::transient("injected: not sent")),
            Some(Fault::Quarantine(left)) => Err(BackendError::quarantine("injected: a restart", left, "wait")),
            Some(Fault::Fatal) => Err(BackendError::fatal("injected: refused for good")),
            Some(Fault::Hang) => pending().await,
            Some(Fault::LoseReply) => {
                let _ = call().await;
                Err(lost())
            }
            Some(Fault::DelayRequest(delay)) => {
                tokio::time::sleep(delay).await;
                call().await
            }
            Some(Fault::DelayReply(delay)) => {
                let reply = call().await;
                tokio::time::sleep(delay).await;
                reply
            }
            Some(Fault::Duplicate) => {
                let first = call().await;
                let _ = call().await;
                first
            }
            Some(Fault::Repeat) => {
                let _ = call().await;
                call().await
            }
            Some(Fault::Straggle(delay)) => {
                let late = call();
                tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    let _ = late.await;
                });
                Err(lost())
            }
        }
    }
}

impl<B: AsyncLock> AsyncLock for Faulty<B> {
    fn capabilities(&self) -> &Capabilities {
        self.inner.capabilities()
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        let fault = self.faults.begin(Op::TryAcquire, Some(request.lease_id));
        let call = |inner: Arc<B>| {
            let request = request.clone();
            let faults = self.faults.clone();
            async move {
                faults.reach(Op::TryAcquire, [request.lease_id]);
                inner.try_acquire(&request).await
            }
        };
        self.send(fault, call).await
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        match self.faults.begin(Op::Wait, Some(request.lease_id)) {
            Some(Fault::Refuse) => Err(BackendError::transient("injected: not sent")),
            Some(Fault::Hang) => pending().await,
            _ => self.inner.wait(request).await,
        }
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let mut faults =
            claims.iter().map(|claim| self.faults.begin(Op::Renew, Some(claim.lease_id))).collect::<Vec<_>>();
        let fault = faults.drain(..).flatten().next();
        let call = |inner: Arc<B>| {
            let claims = claims.to_vec();
            let faults = self.faults.clone();
            async move {
                faults.reach(Op::Renew, claims.iter().map(|claim| claim.lease_id));
                Ok(inner.renew(&claims).await)
            }
        };
        match self.send(fault, call).await {
            Ok(outcomes) => outcomes,
            Err(error) => claims.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        let fault = self.faults.begin(Op::Release, Some(claim.lease_id));
        let call = |inner: Arc<B>| {
            let claim = claim.clone();
            let faults = self.faults.clone();
            async move {
                faults.reach(Op::Release, [claim.lease_id]);
                inner.release(&claim).await
            }
        };
        self.send(fault, call).await
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        let fault = self.faults.begin(Op::Inspect, None);
        let call = |inner: Arc<B>| {
            let key = key.clone();
            async move { inner.inspect(&key).await }
        };
        self.send(fault, call).await
    }

    async fn event(&self) -> Event {
        loop {
            let event = self.faults.plan().events.pop_front();
            match event {
                Some(event) => return event,
                None => tokio::select! {
                    biased;
                    () = self.faults.0.event_added.notified() => {}
                    event = self.inner.event() => return event,
                },
            }
        }
    }

    fn known_outage(&self, key: &Key) -> Option<BackendError> {
        self.inner.known_outage(key)
    }

    async fn ping(&self) -> StepResult<()> {
        let fault = self.faults.begin(Op::Ping, None);
        self.send(fault, |inner| async move { inner.ping().await }).await
    }

    async fn close(&self) {
        self.inner.close().await;
    }

    fn extensions(&self) -> Extensions<'_> {
        let mut extensions = self.inner.extensions();
        extensions.acquire_all = extensions.acquire_all.map(|_| self as &dyn AcquireAll);
        extensions.values = extensions.values.map(|_| self as &dyn ValueStore);
        extensions.pools = extensions.pools.map(|_| self as &dyn PoolStore);
        extensions.transfer = extensions.transfer.map(|_| self as &dyn Transfer);
        extensions
    }
}

impl<B: AsyncLock> AcquireAll for Faulty<B> {
    fn most(&self) -> usize {
        self.inner.extensions().acquire_all.map_or(0, AcquireAll::most)
    }

    fn try_acquire_all<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, StepResult<AcquireAllReply>> {
        let faults = requests.iter().map(|request| self.faults.begin(Op::TryAcquireAll, Some(request.lease_id)));
        let fault = faults.collect::<Vec<_>>().into_iter().flatten().next();
        let call = |inner: Arc<B>| {
            let requests = requests.to_vec();
            let faults = self.faults.clone();
            async move {
                faults.reach(Op::TryAcquireAll, requests.iter().map(|request| request.lease_id));
                match inner.extensions().acquire_all {
                    Some(extension) => extension.try_acquire_all(&requests).await,
                    None => Err(missing_extension()),
                }
            }
        };
        Box::pin(self.send(fault, call))
    }
}

impl<B: AsyncLock> ValueStore for Faulty<B> {
    fn frees_space(&self) -> bool {
        self.inner.extensions().values.is_some_and(ValueStore::frees_space)
    }

    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        let fault = self.faults.begin(Op::Value, None);
        let call = |inner: Arc<B>| {
            let key = key.clone();
            async move {
                match inner.extensions().values {
                    Some(extension) => extension.value(&key).await,
                    None => Err(missing_extension()),
                }
            }
        };
        Box::pin(self.send(fault, call))
    }

    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        let fault = self.faults.begin(Op::Change, None);
        let call = |inner: Arc<B>| {
            let key = key.clone();
            let change = change.clone();
            async move {
                match inner.extensions().values {
                    Some(extension) => extension.change(&key, &change).await,
                    None => Err(missing_extension()),
                }
            }
        };
        Box::pin(self.send(fault, call))
    }

    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, keep: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        let fault = self.faults.begin(Op::Renew, Some(claim.lease_id));
        let call = move |inner: Arc<B>| {
            let claim = claim.clone();
            let value = value.to_owned();
            let faults = self.faults.clone();
            async move {
                faults.reach(Op::Renew, [claim.lease_id]);
                match inner.extensions().values {
                    Some(extension) => extension.update(&claim, &value, keep).await,
                    None => Err(missing_extension()),
                }
            }
        };
        Box::pin(self.send(fault, call))
    }
}

impl<B: AsyncLock> Transfer for Faulty<B> {
    fn transfer<'a>(&'a self, from: &'a Claim, to: &'a Request) -> BoxFuture<'a, StepResult<TransferReply>> {
        let fault = self.faults.begin(Op::Renew, Some(from.lease_id));
        let call = |inner: Arc<B>| {
            let from = from.clone();
            let to = to.clone();
            let faults = self.faults.clone();
            async move {
                faults.reach(Op::Renew, [from.lease_id]);
                inner.extensions().transfer.ok_or_else(missing_extension)?.transfer(&from, &to).await
            }
        };
        Box::pin(self.send(fault, call))
    }

    fn inspect_confirmed<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<LockState>>> {
        Box::pin(
            async move { self.inner.extensions().transfer.ok_or_else(missing_extension)?.inspect_confirmed(key).await },
        )
    }

    fn stored_holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<crate::model::holder::Holder>>> {
        Box::pin(
            async move { self.inner.extensions().transfer.ok_or_else(missing_extension)?.stored_holder(key).await },
        )
    }
}

/// Faults are injected only into `change`.
impl<B: AsyncLock> PoolStore for Faulty<B> {
    fn change<'a>(&'a self, pool: &'a Key, change: &'a PoolChange) -> BoxFuture<'a, StepResult<()>> {
        let fault = self.faults.begin(Op::ChangePool, None);
        let call = |inner: Arc<B>| {
            let pool = pool.clone();
            let change = change.clone();
            async move {
                match inner.extensions().pools {
                    Some(extension) => extension.change(&pool, &change).await,
                    None => Err(missing_extension()),
                }
            }
        };
        Box::pin(self.send(fault, call))
    }

    fn scan<'a>(&'a self, pool: &'a Key, from: u64) -> BoxFuture<'a, StepResult<Page>> {
        self.inner.extensions().pools.map_or_else(refused, |extension| extension.scan(pool, from))
    }

    fn inspect<'a>(
        &'a self,
        pool: &'a Key,
        members: &'a [Arc<str>],
    ) -> BoxFuture<'a, StepResult<Vec<Option<LockState>>>> {
        self.inner.extensions().pools.map_or_else(refused, |extension| extension.inspect(pool, members))
    }

    fn health<'a>(&'a self, pool: &'a Key) -> BoxFuture<'a, StepResult<Health>> {
        self.inner.extensions().pools.map_or_else(refused, |extension| extension.health(pool))
    }
}

fn refused<'a, T: Send + 'a>() -> BoxFuture<'a, StepResult<T>> {
    Box::pin(std::future::ready(Err(missing_extension())))
}

fn missing_extension() -> BackendError {
    BackendError::fatal("the power is gone")
}
