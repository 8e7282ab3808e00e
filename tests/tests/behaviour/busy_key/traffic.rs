//! [`Traffic`]: clients with timeouts that update one account, and the [`Figures`] of their calls.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    iter::repeat_n,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::{
    __private::seed_this_thread,
    Fairness, Lease, LockError, Locker, MemoryLock,
    backend::{AsyncLock, Capabilities},
};
use tasklock_tests::{Polled, Random, forward};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

const MS: fn(u64) -> Duration = Duration::from_millis;
/// The mean length of a body. Each one takes up to half of that more or less.
const BODY: Duration = Duration::from_millis(25);
/// The calls per second that one lock can serve.
pub(super) const CAPACITY: f64 = 40.0;
const LOCK_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub(super) struct Traffic {
    pub(super) arrivals: Arrivals,
    pub(super) timeout: Duration,
    /// For this time, a request works on after the release, still under its timeout.
    pub(super) afterwards: Duration,
    pub(super) retries: u32,
    pub(super) lockers: usize,
    pub(super) kind: Kind,
    pub(super) fairness: Fairness,
    pub(super) wait: Option<Duration>,
    pub(super) hand_off: bool,
    /// Whether the store has a wait queue.
    pub(super) queues: bool,
    pub(super) seed: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Arrivals {
    /// Clients arrive at random, at this percentage of the capacity.
    Open(u64),
    /// Each locker has this many clients, which call again after a pause of this mean length.
    Looping { clients: usize, pause: Duration },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Exclusive,
    /// An exclusive lock whose bodies finish even if their callers leave.
    Detached,
    OnePermit,
    /// A pool with this many members, each with an account of its own.
    Pool(u64),
}

#[derive(Clone, Default, Debug)]
pub(super) struct Figures {
    seconds: u64,
    pub(super) successes: u64,
    /// Calls that have failed with all their retries.
    pub(super) failures: u64,
    pub(super) lost_updates: u64,
    /// Bodies that began within the delay after a cut.
    pub(super) early_starts: u64,
    /// How often a body began while an earlier call of its locker was still waiting.
    pub(super) overtaken: u64,
    /// The longest wait that ended with the lock.
    pub(super) longest_wait: Duration,
}

/// Lockers on one store, and the accounts that they protect.
pub(super) struct Service {
    lockers: Vec<Locker>,
    books: Arc<Mutex<Books>>,
    random: Random,
    clients: JoinSet<()>,
}

#[derive(Default)]
struct Books {
    figures: Figures,
    /// By the name of the pool member.
    accounts: HashMap<Option<String>, Account>,
    /// Each waiting call, as its locker and its number.
    waiting: BTreeSet<(usize, u64)>,
    last_call: u64,
}

#[derive(Default)]
struct Account {
    balance: u64,
    cancelled_at: Option<Instant>,
}

/// One client, with all its retries.
#[derive(Clone)]
struct Client {
    locker: Locker,
    locker_number: usize,
    kind: Kind,
    books: Arc<Mutex<Books>>,
    timeout: Duration,
    afterwards: Duration,
    retries: u32,
}

impl Traffic {
    /// Clients arrive at `percent` of the capacity, and give up after `timeout_ms`.
    pub(super) fn at(percent: u64, timeout_ms: u64) -> Self {
        Traffic {
            arrivals: Arrivals::Open(percent),
            timeout: MS(timeout_ms),
            afterwards: Duration::ZERO,
            retries: 0,
            lockers: 1,
            kind: Kind::Exclusive,
            fairness: Fairness::default(),
            wait: None,
            hand_off: true,
            queues: true,
            seed: 1,
        }
    }

    /// Runs this traffic on a new service, and checks that it loses nothing.
    pub(super) async fn run(&self, seconds: u64) -> Figures {
        let figures = Service::start(self).await.serve(self, seconds).await;
        println!("{self}: {figures}");
        figures
    }
}

impl Figures {
    /// Returns the successful calls per second.
    pub(super) fn rate(&self) -> f64 {
        self.successes as f64 / self.seconds as f64
    }

    pub(super) fn failed_share(&self) -> f64 {
        self.failures as f64 / (self.successes + self.failures) as f64
    }
}

impl Service {
    pub(super) async fn start(traffic: &Traffic) -> Self {
        seed_this_thread(traffic.seed);
        let store = MemoryLock::new();
        let locker = |_| {
            let builder = match traffic.hand_off {
                _ if !traffic.queues => Locker::builder(Polled::new(store.clone())),
                true => Locker::builder(store.clone()),
                false => Locker::builder(WithoutHandOff::new(store.clone())),
            };
            let builder = builder.fairness(traffic.fairness);
            traffic.wait.into_iter().fold(builder, |builder, wait| builder.wait(wait)).build().unwrap()
        };
        let lockers: Vec<_> = (0..traffic.lockers).map(locker).collect();
        if let Kind::Pool(members) = traffic.kind {
            lockers[0].pool("account").assign((0..members).map(|member| member.to_string())).await.unwrap();
        }
        Service { lockers, books: Arc::default(), random: Random::new(traffic.seed), clients: JoinSet::new() }
    }

    /// Sends traffic for this time, and returns its figures. Calls that have not ended continue in the next period.
    pub(super) async fn serve(&mut self, traffic: &Traffic, seconds: u64) -> Figures {
        let end = Instant::now() + Duration::from_secs(seconds);
        match traffic.arrivals {
            Arrivals::Open(percent) => self.arrive_at_random(traffic, percent, end).await,
            Arrivals::Looping { clients, pause } => self.loop_on_each_locker(traffic, clients, pause, end),
        }
        tokio::time::sleep_until(end).await;
        let figures = Figures { seconds, ..std::mem::take(&mut self.books.lock().unwrap().figures) };
        while let Some(ended) = self.clients.try_join_next() {
            ended.unwrap();
        }
        assert_eq!((figures.lost_updates, figures.early_starts), (0, 0), "{traffic}: {figures}");
        figures
    }

    /// Lets a caller without a timeout hold the lock for `length`, once `after` has passed.
    pub(super) fn stall(&mut self, after: Duration, length: Duration) {
        let locker = self.lockers[0].clone();
        self.clients.spawn(async move {
            sleep(after).await;
            locker.synchronized("account", async { sleep(length).await }).await.unwrap();
        });
    }

    async fn arrive_at_random(&mut self, traffic: &Traffic, percent: u64, end: Instant) {
        let locks = if let Kind::Pool(members) = traffic.kind { members } else { 1 };
        let mean_gap = BODY * 100 / (percent * locks) as u32;
        let mut next = Instant::now();
        while next < end {
            tokio::time::sleep_until(next).await;
            let locker = self.random.next(self.lockers.len() as u64) as usize;
            let client = self.client(traffic, locker);
            let body = body_length(&mut self.random);
            self.clients.spawn(async move { client.call(body).await });
            let share = (self.random.next(1_000_000) + 1) as f64 / 1e6;
            next += mean_gap.mul_f64(-share.ln());
        }
    }

    fn loop_on_each_locker(&mut self, traffic: &Traffic, clients: usize, pause: Duration, end: Instant) {
        for locker in (0..self.lockers.len()).flat_map(|locker| repeat_n(locker, clients)) {
            let client = self.client(traffic, locker);
            let mut random = Random::new(self.random.next(u64::MAX));
            self.clients.spawn(async move {
                while Instant::now() < end {
                    client.call(body_length(&mut random)).await;
                    if !pause.is_zero() {
                        sleep(MS(random.next(2 * pause.as_millis() as u64))).await;
                    }
                }
            });
        }
    }

    fn client(&self, traffic: &Traffic, locker_number: usize) -> Client {
        Client {
            locker: self.lockers[locker_number].clone(),
            locker_number,
            kind: traffic.kind,
            books: self.books.clone(),
            timeout: traffic.timeout,
            afterwards: traffic.afterwards,
            retries: traffic.retries,
        }
    }
}

/// Returns whole milliseconds, because tokio's timers would round each body up.
fn body_length(random: &mut Random) -> Duration {
    MS(13 + random.next(25))
}

impl Client {
    async fn call(&self, body: Duration) {
        for _ in 0..=self.retries {
            if let Ok(Ok(())) = timeout(self.timeout, self.attempt(body)).await {
                return self.books(|books| books.figures.successes += 1);
            }
        }
        self.books(|books| books.figures.failures += 1);
    }

    async fn attempt(&self, length: Duration) -> Result<(), LockError> {
        let since = Instant::now();
        let call = self.books(|books| {
            books.last_call += 1;
            books.waiting.insert((self.locker_number, books.last_call));
            (self.locker_number, books.last_call)
        });
        let _waits = OnDrop(|| self.books(|books| _ = books.waiting.remove(&call)));
        let client = self.clone();
        let body = async move |lease: Lease| {
            client.books(|books| {
                books.waiting.remove(&call);
                let has_overtaken = books.waiting.range((client.locker_number, 0)..call).next().is_some();
                books.figures.overtaken += u64::from(has_overtaken);
                books.figures.longest_wait = books.figures.longest_wait.max(since.elapsed());
            });
            client.update(lease.member().map(str::to_owned), length).await;
        };
        match self.kind {
            Kind::Exclusive => self.locker.synchronized_with("account", body).await?,
            Kind::Detached => self.locker.key("account").synchronized_detached_with(body).await?,
            Kind::OnePermit => self.locker.semaphore("account", 1).synchronized_with(body).await?,
            Kind::Pool(_) => self.locker.pool("account").synchronized_with(body).await?,
        }
        if !self.afterwards.is_zero() {
            sleep(self.afterwards).await;
        }
        Ok(())
    }

    /// Reads the balance, and sends a commit that lands after `length`, even if this future is dropped.
    async fn update(&self, name: Option<String>, length: Duration) {
        let read = self.books(|books| {
            let account = books.accounts.entry(name.clone()).or_default();
            books.figures.early_starts += u64::from(account.cancelled_at.is_some_and(|cut| cut.elapsed() < LOCK_DELAY));
            account.balance
        });
        let commit = tokio::spawn({
            let (client, name) = (self.clone(), name.clone());
            async move {
                sleep(length).await;
                client.books(|books| {
                    let account = books.accounts.entry(name).or_default();
                    books.figures.lost_updates += u64::from(account.balance != read);
                    account.balance = read + 1;
                });
            }
        });
        let is_cut = OnDrop(|| {
            self.books(|books| books.accounts.entry(name.clone()).or_default().cancelled_at = Some(Instant::now()));
        });
        commit.await.unwrap();
        std::mem::forget(is_cut);
    }

    fn books<T>(&self, with: impl FnOnce(&mut Books) -> T) -> T {
        with(&mut self.books.lock().unwrap())
    }
}

struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// A store that queues its waiters but reserves no tokens, like PostgreSQL.
#[derive(Debug)]
struct WithoutHandOff {
    store: MemoryLock,
    capabilities: Capabilities,
}

impl WithoutHandOff {
    fn new(store: MemoryLock) -> Self {
        WithoutHandOff { capabilities: store.capabilities().clone().reserves_tokens(false), store }
    }
}

impl AsyncLock for WithoutHandOff {
    forward!(store: try_acquire, wait, renew, release, inspect, ping, extensions);

    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Traffic { arrivals, timeout, retries, lockers, kind, hand_off, .. } = self;
        write!(f, "{arrivals:?}, timeout {timeout:?}, {retries} retries, ")?;
        write!(f, "{lockers} lockers, {kind:?}, hand-off {hand_off}")
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Figures { failures, lost_updates, early_starts, overtaken, longest_wait, .. } = self;
        write!(f, "{:.1} calls/s, {failures} failed, {lost_updates} lost updates, ", self.rate())?;
        write!(f, "{early_starts} early starts, {overtaken} overtook, longest wait {longest_wait:?}")
    }
}
