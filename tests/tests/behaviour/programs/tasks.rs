//! [`Task`]: makes random calls with random options.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use tasklock::{Lease, LockError, Locker, Renew, Wait};
use tasklock_tests::Random;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    MS, S,
    rules::{Access, Circumstances, Rules},
    up_to,
};

const KEYS: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 6;

pub(super) struct Task {
    lock: Locker,
    process: usize,
    rules: Arc<Rules>,
    random: Random,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Guard,
    Body,
    Detached,
    All,
    Reader,
    FreeKey,
    /// More calls for free keys than a small `max_in_flight` admits in time.
    Spike,
    Job,
}

#[derive(Clone, Copy, Debug)]
struct Options {
    ttl: Duration,
    wait: Wait,
    renew: Renew,
    max_hold: Option<Duration>,
    min_hold: Duration,
}

/// Applies [`Options`] to any kind of lock.
macro_rules! with {
    ($lock:expr, $options:expr) => {{
        let Options { ttl, wait, renew, max_hold, min_hold } = $options;
        let lock = $lock.ttl(ttl).wait(wait).renew(renew).min_hold(min_hold);
        match max_hold {
            Some(max_hold) => lock.max_hold(max_hold),
            None => lock,
        }
    }};
}

impl Task {
    pub(super) fn new(lock: Locker, process: usize, rules: Arc<Rules>, random: Random) -> Self {
        Task { lock, process, rules, random }
    }

    pub(super) async fn run(mut self) {
        use Call::{All, Body, Detached, FreeKey, Guard, Job, Reader, Spike};
        for _ in 0..STEPS {
            sleep(up_to(&mut self.random, S(2))).await;
            let call =
                self.random.one_of(&[Guard, Body, Body, Detached, All, Reader, Reader, FreeKey, FreeKey, Job, Spike]);
            let options = self.options();
            let name = format!("{} of process {} with {options:?}", format!("{call:?}").to_lowercase(), self.process);
            let circumstances = Circumstances {
                process: self.process,
                is_contended: !matches!(call, FreeKey | Spike),
                has_max_hold: options.max_hold.is_some(),
            };
            // Some callers are cancelled.
            let patience = if self.random.next(6) == 0 { up_to(&mut self.random, S(2)) } else { Duration::MAX };
            if let Ok(outcome) = timeout(patience, self.call(call, options)).await {
                self.rules.judge(&name, outcome, circumstances);
            }
        }
    }

    fn options(&mut self) -> Options {
        let random = &mut self.random;
        let ttl = random.one_of(&[S(10) / 3, S(10) / 7, S(7) + Duration::from_nanos(1), S(30), S(100) / 3]);
        Options {
            ttl,
            wait: random.one_of(&[
                Wait::Try,
                Wait::For(S(1) / 3),
                Wait::For(S(1)),
                Wait::For(S(20) / 3),
                Wait::Forever,
            ]),
            renew: random.one_of(&[Renew::Auto, Renew::Auto, Renew::Every(ttl / 7), Renew::Every(ttl / 2)]),
            max_hold: random.one_of(&[None, None, None, Some(S(5) / 3)]),
            min_hold: random.one_of(&[MS(0), MS(0), MS(0), S(1) / 3]),
        }
    }

    async fn call(&mut self, call: Call, options: Options) -> Result<(), LockError> {
        let key = self.random.one_of(&KEYS);
        let time = self.random.one_of(&[MS(0), MS(10), MS(300), S(2), S(4)]);
        let free_key = format!("free:{}", self.random.next(u64::MAX));
        let (lock, rules) = (&self.lock, &self.rules);
        match call {
            Call::Guard => {
                let guard = with!(lock.key(key), options).acquire().await?;
                hold(rules, guard.lease(), Access::Exclusive, time).await?;
                guard.release().await.map(drop)
            }
            Call::Body | Call::FreeKey => {
                let key = if matches!(call, Call::Body) { key } else { &free_key };
                let body = |lease| use_values(lock.clone(), rules.clone(), lease, time);
                with!(lock.key(key), options).synchronized_with(body).await?
            }
            Call::Detached => {
                let (inner, rules) = (lock.clone(), rules.clone());
                let body = move |lease| use_values(inner, rules, lease, time);
                with!(lock.key(key), options).synchronized_detached_with(body).await?
            }
            Call::All => {
                let guards = with!(lock.all([key, self.random.one_of(&KEYS), &free_key]), options).acquire().await?;
                let _inside: Vec<_> =
                    guards.iter().map(|guard| rules.enter(guard.lease(), Access::Exclusive)).collect();
                _ = timeout(time, guards.lost()).await;
                guards.check()
            }
            Call::Reader => {
                let guard = with!(lock.rw(key).reader(), options).acquire().await?;
                hold(rules, guard.lease(), Access::Shared, time).await
            }
            Call::Spike => {
                let start = |number| with!(lock.key(format!("{free_key}:{number}")), options);
                let calls: JoinSet<_> =
                    (0..16).map(start).map(|key| async move { key.acquire().await.map(drop) }).collect();
                let errors = calls.join_all().await.into_iter().filter_map(Result::err);
                // Overload must not hide another error.
                errors.min_by_key(LockError::is_overloaded).map_or(Ok(()), Err)
            }
            Call::Job => {
                let tick = self.random.next(4);
                let job = with!(lock.once(format!("job:{}", tick % 2), UNIX_EPOCH + S(tick)), options);
                if tick.is_multiple_of(2) {
                    return job.run(sleep(time)).await.map(drop);
                }
                let body = async {
                    rules.begin_tick(tick);
                    sleep(time).await;
                };
                job.at_most_once().run(body).await.map(drop)
            }
        }
    }
}

async fn hold(rules: &Arc<Rules>, lease: &Lease, access: Access, time: Duration) -> Result<(), LockError> {
    let _inside = rules.enter(lease, access);
    _ = timeout(time, lease.lost()).await;
    lease.check()
}

async fn use_values(lock: Locker, rules: Arc<Rules>, lease: Lease, time: Duration) -> Result<(), LockError> {
    let _inside = rules.enter(&lease, Access::Exclusive);
    sleep(time).await;
    let value = lock.value(lease.key().name());
    value.set("text", S(10) / 3).await?;
    value.get().await.map(drop)
}

/// Returns when each body runs, or has failed to get its lock. The bodies set their values after that.
pub(super) async fn start_detached_bodies(lock: &Locker, process: usize, rules: &Arc<Rules>) -> JoinSet<()> {
    let (runs, mut all_run) = mpsc::channel::<()>(1);
    // A watch channel would wake the bodies in a random order, which no seed fixes.
    let go = tokio_util::sync::CancellationToken::new();
    let mut callers = JoinSet::new();
    for number in 0..3 {
        let (lock, rules, runs, go) = (lock.clone(), rules.clone(), runs.clone(), go.clone());
        callers.spawn(async move {
            let (inner, inner_rules) = (lock.clone(), rules.clone());
            let body = move |lease| async move {
                drop(runs);
                go.cancelled().await;
                use_values(inner, inner_rules, lease, MS(10)).await
            };
            let ended = lock.key(format!("spared:{process}:{number}")).synchronized_detached_with(body).await;
            rules.require_if_calm(matches!(ended, Ok(Ok(()))), || format!("a spared body ends with {ended:?}"));
        });
    }
    drop(runs);
    all_run.recv().await;
    go.cancel();
    callers
}
