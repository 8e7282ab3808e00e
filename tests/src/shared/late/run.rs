//! Runs one case of the sweep.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tasklock::{
    Guard, LockError, Locker, LockerBuilder, Renew, Wait, When,
    backend::{AsyncLock as _, LeaseId},
    inspect::LockState,
    locks::{Pool, PoolGuard, ReleaseOutcome},
    testing::until_quiet,
};
use tokio::{task::JoinSet, time::timeout};

use super::{
    client::{Client, Notifications},
    history::{Check, Condition, History},
    programs::{Kind, Program, Step, Task},
    tickets::Bearer,
};
use crate::{
    Scene, eventually,
    servers::{Holdback, PATIENCE, Remote, with_parameters},
    shared::LONG,
};

const BRIEF_TTL: Duration = Duration::from_secs(1);
const MEMBERS: [&str; 2] = ["first", "added"];

#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) program: &'static Program,
    pub(super) notifications: Notifications,
    pub(super) lateness: Option<Lateness>,
}

/// This packet of this step is delivered after the step `until`. All numbers count from 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lateness {
    pub(super) step: usize,
    pub(super) packet: usize,
    pub(super) until: usize,
}

pub(super) struct Outcome {
    /// The number of packets that client A has sent in each step.
    pub(super) packets: Vec<usize>,
    pub(super) has_held: bool,
}

struct Run<'a> {
    network: Holdback,
    a: Locker,
    was_busy: Arc<AtomicBool>,
    b: &'a Locker,
    /// The beginning of all keys of this case.
    name: LeaseId,
    has_values: bool,
    waiter: JoinSet<(Kind, Result<Guard, LockError>)>,
    history: History,
    /// From the first step that parks.
    bearer: Option<Bearer>,
}

/// Returns client B, which all cases share.
pub(super) async fn direct_client(scene: &Scene<'_>) -> Locker {
    build(scene, Locker::builder(scene.backend().await), Task::B)
}

/// Without renewals, only the steps send requests.
fn build(scene: &Scene<'_>, builder: LockerBuilder, task: Task) -> Locker {
    let builder = builder.prefix(scene.prefix()).owner_name(task.owner());
    builder.ttl(LONG).renew(Renew::Off).patience(PATIENCE).build().expect("a locker")
}

pub(super) async fn run(server: &dyn Remote, scene: &Scene<'_>, b: &Locker, case: Case) -> Check<Outcome> {
    let network = Holdback::to(server.port()).await;
    let backend = server.backend(&with_parameters(&server.url_at(network.port()), server.parameters())).await;
    let has_values = backend.extensions().values.is_some();
    let was_busy = Arc::<AtomicBool>::default();
    let client = Client { backend, notifications: case.notifications, was_busy: was_busy.clone() };
    let a = build(scene, Locker::builder(client), Task::A);
    let name = LeaseId::fresh();
    let mut run = Run {
        network,
        a,
        was_busy,
        b,
        name,
        has_values,
        waiter: JoinSet::new(),
        history: History::default(),
        bearer: None,
    };
    run.prepare(case.program).await.map_err(|error| format!("the preparation fails: {error}"))?;

    let mut packets = Vec::new();
    for (index, &step) in case.program.steps.iter().enumerate() {
        let before = run.network.packets();
        let had_held = run.network.has_held();
        let lateness = case.lateness.as_ref();
        if let Some(lateness) = lateness.filter(|lateness| lateness.step == index) {
            run.network.hold_after(lateness.packet);
        }
        let done = timeout(PATIENCE, run.step(step)).await.unwrap_or_else(|_| Err("the step does not end".to_owned()));
        done.map_err(|violation| format!("in step {index}, {step:?}: {violation}"))?;
        run.check().await.map_err(|violation| format!("after step {index}, {step:?}: {violation}"))?;
        packets.push(run.network.packets() - before);
        if !had_held && run.network.has_held() {
            // Otherwise the next steps could fail for lack of a connection, and show nothing.
            eventually("client A is connected again", async || run.a.ping().await.is_ok()).await;
        }
        if lateness.is_some_and(|lateness| lateness.until == index) {
            run.network.flush().await;
            run.check().await.map_err(|violation| format!("after the late request: {violation}"))?;
        }
    }
    run.check_that_nothing_remains().await?;
    Ok(Outcome { packets, has_held: run.network.has_held() })
}

impl Run<'_> {
    /// The first lock of a client sends requests that no later one sends.
    async fn prepare(&self, program: &Program) -> Result<(), LockError> {
        self.a.acquire(format!("{}-warm", self.name)).await?.release().await?;
        if program.steps.contains(&Step::AddMember) {
            self.pool(Task::B).assign([MEMBERS[0]]).await?;
        }
        Ok(())
    }

    async fn step(&mut self, step: Step) -> Check {
        match step {
            Step::Try(task, kind) => {
                let guard = unless_it_fails(self.acquire(task, kind, Wait::Try).await)?;
                guard.map_or(Ok(()), |guard| self.history.granted(task, kind, guard))
            }
            Step::Acquire(task, kind) => self.acquired(task, kind, self.acquire(task, kind, Wait::Forever).await),
            Step::Both(wait) => self.acquire_both(wait).await,
            Step::BeginWait(task, kind) => {
                self.begin_wait(task, kind).await;
                Ok(())
            }
            Step::EndWait(task) => {
                let (kind, outcome) = self.waiter.join_next().await.expect("a waiter").expect("no panic");
                self.acquired(task, kind, outcome)
            }
            Step::GiveUp => {
                self.waiter.shutdown().await;
                until_quiet(&self.a).await;
                Ok(())
            }
            Step::Extend(task, ttl) => self.under_lock(task, async |guard| guard.extend(ttl).await).await.map(drop),
            Step::Downgrade(task) => {
                self.under_lock(task, Guard::downgrade).await?;
                // Even after an error, the holder must not write any more.
                self.history.holders.entry(task).and_modify(|holder| holder.kind = Kind::Reader);
                Ok(())
            }
            Step::SetValue(task) => self.set_value(task).await,
            Step::Release(task) => self.release(task).await,
            Step::Break(kind) => {
                self.b.break_lock(self.key(kind)).await.map_err(|error| error.to_string())?;
                self.history.broken(kind);
                Ok(())
            }
            Step::ChangeValue => self.change_value(self.history.value.clone().map_or(When::Absent, When::Equal)).await,
            Step::OverwriteValue => self.change_value(When::Always).await,
            Step::AddMember => unless_it_fails(self.pool(Task::A).extend([MEMBERS[1]]).await).map(drop),
            Step::Park(task) => {
                let holder = self.history.holders.remove(&task).ok_or("the task has no guard")?;
                self.bearer.insert(Bearer::new()).park(holder).await
            }
            Step::Bear(task, call) => {
                let (locker, key) = (self.locker(task).clone(), self.key(Kind::Writer));
                let token = self.bearer.as_mut().ok_or("no task has parked")?.call(&locker, &key, call).await?;
                token.map_or(Ok(()), |token| self.history.note_token(task, Kind::Writer, token))
            }
        }
    }

    fn acquire(&self, task: Task, kind: Kind, wait: Wait) -> BoxFuture<'static, Result<Guard, LockError>> {
        let locker = self.locker(task);
        let key = self.key(kind);
        let lock = match kind {
            Kind::Writer | Kind::Second => locker.key(key),
            Kind::Brief => locker.key(key).ttl(BRIEF_TTL),
            Kind::Reader => locker.rw(key).reader(),
            Kind::Permit => locker.semaphore(key, 2),
            Kind::Member => {
                let pool = self.pool(task).wait(wait);
                return async move { pool.acquire().await.map(PoolGuard::into_guard) }.boxed();
            }
        };
        async move { lock.wait(wait).acquire().await }.boxed()
    }

    fn acquired(&mut self, task: Task, kind: Kind, outcome: Result<Guard, LockError>) -> Check {
        self.history.granted(task, kind, outcome.map_err(|error| error.to_string())?)
    }

    async fn acquire_both(&mut self, wait: Wait) -> Check {
        let keys = [Kind::Writer, Kind::Second].map(|kind| self.key(kind));
        let mut guards = match self.a.all(&keys).wait(wait).acquire().await {
            Err(error) if wait == Wait::Try => return unless_it_fails::<()>(Err(error)).map(drop),
            outcome => outcome.map_err(|error| error.to_string())?,
        };
        self.history.granted(Task::A, Kind::Writer, guards.take(&keys[0]).expect("the first key"))?;
        self.history.granted(Task::A2, Kind::Second, guards.take(&keys[1]).expect("the second key"))
    }

    /// Returns when the task waits: at the store, or behind a holder of its own client.
    async fn begin_wait(&mut self, task: Task, kind: Kind) {
        let (waits, ends) = tokio::sync::oneshot::channel::<()>();
        let acquisition = self.acquire(task, kind, Wait::Forever);
        self.waiter.spawn(async move {
            let _waits = waits;
            (kind, acquisition.await)
        });
        let is_waiting = async || {
            let stats = self.a.stats();
            self.was_busy.load(SeqCst) || stats.held > 0 && stats.queued_keys > 0
        };
        tokio::select! {
            () = eventually("the task waits", is_waiting) => {}
            _ = ends => {}
        }
    }

    /// Makes a write that needs the lock. Returns whether it has succeeded, or `None` if the task has no guard.
    async fn under_lock(
        &self,
        task: Task,
        write: impl AsyncFn(&Guard) -> Result<(), LockError>,
    ) -> Check<Option<bool>> {
        let Some(holder) = self.history.holders.get(&task) else { return Ok(None) };
        match write(&holder.guard).await {
            Ok(()) if holder.is_displaced => Err("the write of a displaced holder succeeds".to_owned()),
            Err(LockError::Lost { .. }) if holder.may_have_ended() => Ok(Some(false)),
            outcome => Ok(Some(unless_it_fails(outcome)?.is_some())),
        }
    }

    async fn set_value(&mut self, task: Task) -> Check {
        if !self.has_values {
            return Ok(());
        }
        let value = new_value(task);
        match self.under_lock(task, async |guard| guard.set_value(&value, LONG).await).await? {
            Some(true) => self.history.value = Some(value),
            Some(false) if !self.history.holders[&task].is_displaced => {
                let token = self.history.holders[&task].guard.fencing_token();
                self.history.doubt(value, Condition::Grant(token));
            }
            Some(false) | None => {}
        }
        Ok(())
    }

    async fn change_value(&mut self, when: When) -> Check {
        let value = new_value(Task::A);
        match unless_it_fails(self.a.value(self.key(Kind::Writer)).set_if(when.clone(), &value, LONG).await)? {
            Some(true) => self.history.value = Some(value),
            Some(false) => {}
            None => self.history.doubt(value, Condition::Value(when)),
        }
        Ok(())
    }

    async fn release(&mut self, task: Task) -> Check {
        let Some(holder) = self.history.holders.remove(&task) else { return Ok(()) };
        let must_be_held = !holder.may_have_ended();
        let had_held = self.network.has_held();
        let outcome = unless_it_fails(holder.guard.release().await)?;
        let was_unanswered = !had_held && self.network.has_held();
        match outcome {
            Some(ReleaseOutcome::Released) if holder.is_displaced && !was_unanswered => {
                Err("a displaced holder gets `Released`".to_owned())
            }
            Some(ReleaseOutcome::AlreadyLost) if must_be_held => Err("the holder gets `AlreadyLost`".to_owned()),
            _ => Ok(()),
        }
    }

    /// Compares the store with the history.
    async fn check(&mut self) -> Check {
        for (task, holder) in self.history.holders.iter().filter(|(_, holder)| !holder.is_displaced) {
            holder.check_lease(*task, &self.inspect(holder.kind, holder.guard.member()).await?)?;
        }
        if let Some(bearer) = &self.bearer {
            bearer.check(&self.inspect(Kind::Writer, None).await?)?;
        }
        if self.has_values {
            let value = self.b.value(self.key(Kind::Writer)).get().await;
            self.history.check_value(value.map_err(|error| error.to_string())?)?;
        }
        Ok(())
    }

    /// A late acquisition may have got a lease that no task knows of. It must end with the guards.
    async fn check_that_nothing_remains(&mut self) -> Check {
        let has_pool = self.b.pool(self.key(Kind::Member)).len().await.is_ok_and(|members| members > 0);
        let members = MEMBERS.into_iter().filter(|_| has_pool).map(|member| (Kind::Member, Some(member)));
        self.history.holders.clear();
        until_quiet(&self.a).await;
        for (kind, member) in [(Kind::Writer, None), (Kind::Second, None)].into_iter().chain(members) {
            let state = self.inspect(kind, member).await?;
            if !state.is_free() || state.waiters.unwrap_or(0) > 0 {
                return Err(format!("a lease or a waiter remains at the end: {state:?}"));
            }
        }
        Ok(())
    }

    async fn inspect(&self, kind: Kind, member: Option<&str>) -> Check<LockState> {
        let state = match member {
            Some(member) => self.pool(Task::B).inspect(member).await.map(Option::unwrap_or_default),
            None => self.b.inspect(self.key(kind)).await,
        };
        state.map_err(|error| error.to_string())
    }

    fn locker(&self, task: Task) -> &Locker {
        if task == Task::B { self.b } else { &self.a }
    }

    fn pool(&self, task: Task) -> Pool {
        self.locker(task).pool(self.key(Kind::Member))
    }

    fn key(&self, kind: Kind) -> String {
        format!("{}-{}", self.name, if kind == Kind::Second { 2 } else { 1 })
    }
}

/// A call may fail when its connection ends, and a try may find the lease of a late request. Any other error is a violation.
fn unless_it_fails<T>(outcome: Result<T, LockError>) -> Check<Option<T>> {
    match outcome {
        Ok(output) => Ok(Some(output)),
        Err(LockError::Held { .. }) => Ok(None),
        Err(LockError::Backend(error)) if error.is_retryable() => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

/// No two writes have the same value.
fn new_value(task: Task) -> String {
    format!("{task:?} {}", LeaseId::fresh())
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (notifications: {:?})", self.program.name, self.notifications)?;
        let Some(Lateness { step, packet, until }) = self.lateness else { return Ok(()) };
        let steps = self.program.steps;
        write!(f, ", packet {packet} of step {step}, {:?}, arrives after step {until}, {:?}", steps[step], steps[until])
    }
}
