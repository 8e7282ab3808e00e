//! Runs one cell of the table.

use std::{
    num::NonZeroU32,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tasklock::{
    Guard, LockError, Locker, RetryPolicy, Ticket, Wait,
    backend::{AcquireReply, AsyncLock as _, Expiry, Intent, LeaseId, Mode},
    keys::Key,
    locks::KeyLock,
    testing::{AnyLock, until_quiet},
};
use tokio::{sync::watch, time::sleep};

use super::{
    Begin, Caller, Commit, End, Kind, Obstacle,
    client::{Attempts, WithoutFallback},
};
use crate::{Scene, local::request, servers::PATIENCE, shared::LONG, soon};

const PERMITS: NonZeroU32 = NonZeroU32::new(2).unwrap();
/// The ttl of a frozen process.
const TTL: Duration = Duration::from_secs(3);
/// The pause between two tries, and the longest one between two polls of a store that does not notify.
const PAUSE: Duration = Duration::from_millis(200);

/// What a waiter may need once its way begins to clear.
struct Allowance {
    /// All its pauses are shorter than this.
    pause: Duration,
    refusals: u32,
}

/// A call frees the way. No periodic poll of any store is faster than this pause.
const AFTER_A_CALL: Allowance = Allowance { pause: Duration::from_secs(1), refusals: 5 };
/// A lease or the turn of a frozen waiter must run out first. Redis and PostgreSQL poll every 10 s, and forget a waiter after 30 s or more.
const AFTER_A_TIME: Allowance = Allowance { pause: Duration::from_secs(10), refusals: 75 };

/// The clients that all cells share.
pub(super) struct Clients {
    prefix: String,
    holders: [Locker; 2],
    operator: Locker,
    /// Has no locker, so nothing renews, confirms or releases what it has requested.
    frozen: AnyLock,
    waiter: AnyLock,
}

impl Clients {
    pub(super) async fn connect(scene: &Scene<'_>) -> Self {
        let locker = async || scene.builder_at(&scene.url).await.ttl(LONG).patience(PATIENCE).build().unwrap();
        Clients {
            prefix: scene.prefix().to_owned(),
            holders: [locker().await, locker().await],
            operator: locker().await,
            frozen: scene.backend().await,
            waiter: scene.backend().await,
        }
    }

    pub(super) fn support(&self, cell: &Cell) -> bool {
        let capabilities = self.waiter.capabilities();
        let extensions = self.waiter.extensions();
        let has_row = match cell.kind {
            Kind::Writer | Kind::Reader => capabilities.shared,
            Kind::Permit => capabilities.permits,
            Kind::Exclusive | Kind::All | Kind::Any => true,
        };
        let has_column = match cell.end {
            End::Release | End::EarlierRelease => true,
            End::Expiry => capabilities.expiry == Expiry::Server,
            End::Break => extensions.revoke.is_some(),
            End::TicketRelease => extensions.transfer.is_some() && cell.kind.mode_of_holders() == Mode::Exclusive,
        };
        has_row && has_column
    }

    fn full_key(&self, name: &str) -> Key {
        Key::new(format!("{}:{name}", self.prefix)).unwrap()
    }

    /// Makes the last request of a process that then freezes. A try is repeated until it is granted, because a quorum may split its vote.
    async fn freeze_after(&self, intent: Intent, name: &str, mode: Mode) -> AcquireReply {
        let mut request = request(self.full_key(name).as_str(), intent);
        request.mode = mode;
        request.ttl = TTL.into();
        loop {
            match self.frozen.try_acquire(&request).await {
                Ok(AcquireReply::Busy(_)) if intent == Intent::Try => {}
                Ok(reply) => return reply,
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            sleep(PAUSE).await;
        }
    }
}

impl Kind {
    pub(super) fn holders(self) -> usize {
        if matches!(self, Kind::Exclusive | Kind::Reader) { 1 } else { 2 }
    }

    fn mode_of_holders(self) -> Mode {
        match self {
            Kind::Writer => Mode::Shared,
            Kind::Permit => Mode::Permit { of: PERMITS },
            _ => Mode::Exclusive,
        }
    }

    fn lock_of_holders(self, locker: &Locker, name: &str) -> KeyLock {
        match self {
            Kind::Writer => locker.rw(name).reader(),
            Kind::Permit => locker.semaphore(name, PERMITS.get()),
            _ => locker.key(name),
        }
    }

    /// Returns a fresh key for each holder.
    fn names(self) -> [String; 2] {
        let id = LeaseId::fresh();
        let ends = if matches!(self, Kind::All | Kind::Any) { ["a", "b"] } else { ["a", "a"] };
        ends.map(|end| format!("{id}-{end}"))
    }

    async fn acquire(self, locker: &Locker, names: &[String; 2]) -> Result<(), LockError> {
        match self {
            Kind::Exclusive => locker.acquire(&names[0]).await.map(drop),
            Kind::Writer => locker.rw(&names[0]).write().await.map(drop),
            Kind::Reader => locker.rw(&names[0]).read().await.map(drop),
            Kind::Permit => locker.semaphore(&names[0], PERMITS.get()).acquire().await.map(drop),
            Kind::All => locker.all(names).acquire().await.map(drop),
            Kind::Any => locker.any(names).acquire().await.map(drop),
        }
    }
}

#[derive(Debug)]
pub(super) struct Cell {
    pub(super) kind: Kind,
    pub(super) caller: Caller,
    pub(super) end: End,
    /// The holder whose lease has that end: 0 is the oldest.
    pub(super) holder: usize,
    pub(super) obstacle: Obstacle,
}

/// What the test keeps of the leases in the waiter's way.
#[derive(Default)]
struct Way {
    guard: Option<Guard>,
    ticket: Option<Ticket>,
    commit: Option<Commit>,
    other_holder: Option<Guard>,
}

impl Cell {
    pub(super) async fn run(&self, clients: &Clients, begin: Option<Begin<'_>>) -> Result<(), String> {
        let run = Run {
            cell: self,
            clients,
            names: self.kind.names(),
            attempts: watch::Sender::default(),
            may_start: AtomicBool::new(self.end == End::Expiry && begin.is_none()),
        };
        let way = soon("the holders have their locks", run.block_the_way(begin)).await;
        let locker = run.locker_of_the_waiter();
        let outcome = tokio::select! {
            outcome = run.wait(&locker) => outcome,
            () = run.free_the_way(way) => Err("the waiter is refused too often".to_owned()),
            () = sleep(PATIENCE) => Err(format!("the waiter does not start: {:?}", *run.attempts.borrow())),
        };
        soon("the waiter has left", until_quiet(&locker)).await;
        outcome
    }

    fn allowance(&self) -> Allowance {
        let takes_time = self.end == End::Expiry || self.obstacle == Obstacle::FrozenWaiter;
        if takes_time { AFTER_A_TIME } else { AFTER_A_CALL }
    }
}

struct Run<'a> {
    cell: &'a Cell,
    clients: &'a Clients,
    names: [String; 2],
    attempts: watch::Sender<Attempts>,
    may_start: AtomicBool,
}

impl Run<'_> {
    /// The key whose lease ends last.
    fn name(&self) -> &str {
        &self.names[self.cell.holder]
    }

    async fn block_the_way(&self, begin: Option<Begin<'_>>) -> Way {
        let Cell { kind, obstacle, .. } = *self.cell;
        let mut way = Way::default();
        for holder in 0..kind.holders() {
            let lock = kind.lock_of_holders(&self.clients.holders[holder], &self.names[holder]);
            if holder == self.cell.holder {
                self.hold_last_lease(&lock, begin, &mut way).await;
            } else {
                way.other_holder = Some(lock.acquire().await.unwrap());
            }
        }
        if self.cell.end == End::EarlierRelease {
            way.guard.take().unwrap().release().await.unwrap();
        }
        if obstacle == Obstacle::FrozenWaiter {
            let mode = if kind == Kind::Permit { kind.mode_of_holders() } else { Mode::Exclusive };
            self.clients.freeze_after(Intent::Wait, self.name(), mode).await;
        }
        way
    }

    async fn hold_last_lease(&self, lock: &KeyLock, begin: Option<Begin<'_>>, way: &mut Way) {
        let token = if self.cell.end == End::Expiry {
            let reply = self.clients.freeze_after(Intent::Try, self.name(), self.cell.kind.mode_of_holders()).await;
            let AcquireReply::Granted(grant) = reply else { panic!("{reply:?}") };
            grant.token.unwrap()
        } else {
            way.guard.insert(lock.acquire().await.unwrap()).fencing_token()
        };
        if let Some(begin) = begin {
            let key = self.clients.full_key(self.name());
            way.commit = Some(begin(format!("SELECT tasklock.check('{}', {token})", key.as_str())).await);
        }
        if self.cell.end == End::TicketRelease {
            let ticket = way.ticket.insert(Ticket::new(LONG).unwrap());
            way.guard.take().unwrap().park(ticket, "").await.unwrap();
        }
    }

    fn locker_of_the_waiter(&self) -> Locker {
        let backend = WithoutFallback {
            store: self.clients.waiter.clone(),
            slow: self.cell.allowance().pause,
            watched: self.clients.full_key(self.name()),
            attempts: self.attempts.clone(),
        };
        let wait = if self.cell.caller == Caller::Waits { Wait::For(LONG) } else { Wait::Try };
        let builder = Locker::builder(backend).prefix(&*self.clients.prefix).ttl(LONG).patience(PATIENCE);
        builder.wait(wait).retry(RetryPolicy::fixed(PAUSE)).build().unwrap()
    }

    async fn wait(&self, locker: &Locker) -> Result<(), String> {
        loop {
            match self.cell.kind.acquire(locker, &self.names).await {
                Ok(()) if self.may_start.load(Ordering::Relaxed) => return Ok(()),
                Ok(()) => return Err("the waiter starts before its way is free".to_owned()),
                Err(LockError::Held { .. }) => self.attempts.send_modify(|attempts| {
                    attempts.has_begun = true;
                    attempts.refused += 1;
                }),
                Err(error) => return Err(error.to_string()),
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns only if the waiter then exceeds its allowance.
    async fn free_the_way(&self, mut way: Way) {
        self.until(|attempts| attempts.has_begun).await;
        if matches!(self.cell.kind, Kind::Writer | Kind::All) {
            way.other_holder.take().unwrap().release().await.unwrap();
        }
        // The first poll of a new waiter comes early, and would hide a missing notification.
        self.until(|attempts| attempts.is_asleep || attempts.refused >= 2).await;
        self.may_start.store(way.commit.is_none(), Ordering::Relaxed);
        let operator = &self.clients.operator;
        match self.cell.end {
            End::Release => _ = way.guard.take().unwrap().release().await.unwrap(),
            End::Break => assert!(operator.break_lock(self.name()).await.unwrap()),
            End::TicketRelease => _ = operator.ticket(self.name(), &way.ticket.unwrap()).release().await.unwrap(),
            End::Expiry if way.commit.is_some() => sleep(TTL).await,
            End::Expiry | End::EarlierRelease => {}
        }
        if let Some(Commit(commit)) = way.commit {
            self.until_refused(2).await;
            self.may_start.store(true, Ordering::Relaxed);
            commit.await;
        }
        self.until_refused(self.cell.allowance().refusals + 1).await;
    }

    async fn until_refused(&self, times: u32) {
        let before = self.attempts.borrow().refused;
        self.until(|attempts| attempts.refused >= before + times).await;
    }

    async fn until(&self, is_so: impl Fn(&Attempts) -> bool) {
        self.attempts.subscribe().wait_for(is_so).await.unwrap();
    }
}
