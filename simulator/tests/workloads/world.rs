//! Runs a workload on real lockers, with the memory store and paused time.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fastrand::Rng;
use tasklock_core::{
    __private::seed_this_thread,
    LockError, Locker, MemoryLock, Wait,
    backend::{
        AcquireReply, AsyncLock, Capabilities, Claim, Extensions, ReleaseReply, RenewReply, Request, StepResult,
        WaitReply,
    },
    inspect::LockState,
    keys::Key,
};
use tokio::{
    runtime,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    ledger::{CallId, Figures, Ledger, Outcome},
    workload::{Call, Client, Kind, Workload},
};

const MS: fn(u64) -> Duration = Duration::from_millis;

#[derive(Clone, Copy)]
pub(crate) enum Order {
    Default,
    /// The same engine, which passes over no waiter.
    Fifo,
}

pub(crate) fn run(workload: &Workload, order: Order) -> Figures {
    let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        seed_this_thread(workload.seed);
        let world = Arc::new(World::new(workload.clone(), order));
        for client in workload.clients() {
            sleep_until(world.start + MS(client.start)).await;
            tokio::spawn(world.clone().serve(client));
        }
        sleep_until(world.start + MS(workload.end())).await;
        world.note(Ledger::figures)
    })
}

struct World {
    workload: Workload,
    lockers: Vec<Locker>,
    start: Instant,
    ledger: Mutex<Ledger>,
}

impl World {
    fn new(workload: Workload, order: Order) -> Self {
        let store = MemoryLock::new();
        let capabilities = store.capabilities().clone().reserves_tokens(workload.hand_off);
        let locker = |_| {
            let builder = Locker::builder(Store(store.clone(), capabilities.clone()));
            match order {
                Order::Default => builder.build().unwrap(),
                Order::Fifo => builder.never_pass_over().build().unwrap(),
            }
        };
        let lockers = (0..workload.lockers).map(locker).collect();
        World { lockers, start: Instant::now(), ledger: Mutex::new(Ledger::new(&workload)), workload }
    }

    async fn serve(self: Arc<Self>, Client { locker, role, seed, .. }: Client) {
        let rng = &mut Rng::with_seed(seed);
        for calls in 1.. {
            let has_failed = self.make(self.workload.call(role, rng), locker).await;
            let Some(pause) = self.workload.pause(role, rng, self.now(), calls, has_failed) else { return };
            sleep(MS(pause)).await;
        }
    }

    /// Returns whether the call has failed.
    async fn make(self: &Arc<Self>, call: Call, locker: usize) -> bool {
        let since = self.now();
        let id = self.note(|ledger, now| ledger.call_begins(now, locker, call));
        let request = async {
            self.locked(locker, call, id).await?;
            if call.afterwards > 0 {
                sleep(MS(call.afterwards)).await;
            }
            Ok::<_, LockError>(())
        };
        let outcome = match timeout(call.limit.map_or(Duration::MAX, MS), request).await {
            Ok(Ok(())) => Outcome::Success,
            Ok(Err(_)) => Outcome::Error,
            Err(_) => Outcome::Dropped,
        };
        self.note(|ledger, now| ledger.call_ends(now, id, since, call, outcome))
    }

    async fn locked(self: &Arc<Self>, locker: usize, call: Call, id: CallId) -> Result<(), LockError> {
        let locker = &self.lockers[locker];
        let wait = call.wait.map_or(Wait::Forever, |wait| Wait::For(MS(wait)));
        let body = self.clone().body(call, id);
        match self.workload.kind {
            Kind::Exclusive => locker.key("busy").wait(wait).synchronized(body).await,
            Kind::Detached => locker.key("busy").wait(wait).synchronized_detached(body).await,
            Kind::Semaphore => locker.semaphore("busy", self.workload.permits).wait(wait).synchronized(body).await,
        }
    }

    async fn body(self: Arc<Self>, call: Call, id: CallId) {
        self.note(|ledger, now| ledger.body_begins(now, id));
        let began = self.now();
        let cancelled = OnDrop(|| self.note(|ledger, now| ledger.body_is_cancelled(now, began)));
        sleep(MS(call.hold)).await;
        std::mem::forget(cancelled);
        self.note(|ledger, now| ledger.body_ends(now, id, began));
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    fn note<R>(&self, entry: impl FnOnce(&mut Ledger, u64) -> R) -> R {
        entry(&mut self.ledger.lock().unwrap(), self.now())
    }
}

struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// The memory store with other capabilities.
struct Store(MemoryLock, Capabilities);

impl AsyncLock for Store {
    fn capabilities(&self) -> &Capabilities {
        &self.1
    }

    fn extensions(&self) -> Extensions<'_> {
        self.0.extensions()
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        self.0.try_acquire(request).await
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        self.0.wait(request).await
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        self.0.renew(claims).await
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        self.0.release(claim).await
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        AsyncLock::inspect(&self.0, key).await
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(())
    }
}
