//! Each kind of lock across a network, as a share of what its round trips allow.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use distributed_lock_core::traits::{DistributedSemaphore as _, LockHandle as _, SemaphoreProvider as _};
use distributed_lock_redis::{RedisDistributedSemaphore, RedisLockProvider};
use tasklock::{Locker, backend::LeaseId};
use tasklock_tests::servers::{
    RedisServer,
    postgres::{own_server, url_at},
};
use tokio::{runtime::Runtime, task::JoinSet, time::sleep};

use crate::{
    Plan,
    delay::Delay,
    report::{Cell, Column, Part, Table},
    subject::Failure,
};

const NOTES: &str = "\
A proxy adds the round trip. Each task holds its lock for 50 ms, again and again. share: the rate as a share of a limit, which is
reached if each lock is reused after its hold and one round trip, and no task needs more than two round trips for each hold.
One round for each subject, after a warm-up of half its length.";

const HOLD: Duration = Duration::from_millis(50);
const ROUND_TRIPS_MS: [u32; 2] = [2, 30];
/// The size of each semaphore and pool.
const PERMITS: u32 = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    OwnKey,
    OneKey,
    Reader,
    Permit,
    TriedPermit,
    PeersPermit,
    Member,
    Any,
    All,
}

/// The name of a subject, its kind of lock, its clients, and the tasks of all clients together.
const WORKLOADS: [(&str, Kind, u32, u32); 14] = [
    ("tasklock, own keys", Kind::OwnKey, 1, 64),
    ("tasklock, one key", Kind::OneKey, 4, 16),
    ("tasklock, readers", Kind::Reader, 1, 64),
    ("tasklock, free permits", Kind::Permit, 1, 32),
    ("distributed-lock-redis, free permits", Kind::PeersPermit, 1, 32),
    ("tasklock, tried permits", Kind::TriedPermit, 1, 32),
    ("tasklock, busy permits", Kind::Permit, 1, 64),
    ("distributed-lock-redis, busy permits", Kind::PeersPermit, 1, 64),
    ("tasklock, shared permits", Kind::Permit, 4, 64),
    ("distributed-lock-redis, shared permits", Kind::PeersPermit, 4, 64),
    ("tasklock, free pool", Kind::Member, 1, 32),
    ("tasklock, shared pool", Kind::Member, 4, 64),
    ("tasklock, any", Kind::Any, 1, 16),
    ("tasklock, all", Kind::All, 1, 16),
];

pub(crate) fn run(runtime: &Runtime, plan: Plan, wants: impl Fn(&str) -> bool) -> Result<Part, Failure> {
    let (redis, postgres) = (RedisServer::start(), runtime.block_on(own_server()));
    let mut tables = Vec::new();
    for (store, port) in [("redis", redis.port()), ("postgres", postgres.port())] {
        for millis in ROUND_TRIPS_MS {
            let round_trip = Duration::from_millis(millis.into());
            let proxy = Delay::start(port, round_trip / 2)?;
            let url = if store == "redis" { format!("redis://127.0.0.1:{}", proxy.port) } else { url_at(proxy.port) };
            let mut rows = Vec::new();
            for (name, kind, clients, tasks) in WORKLOADS {
                if wants(name) && (store == "redis" || !matches!(kind, Kind::PeersPermit | Kind::Member)) {
                    let rate = runtime.block_on(rate(&url, kind, clients, tasks, plan.network_span))?;
                    rows.push((
                        name.to_owned(),
                        vec![Cell::of(rate), Cell::ratio(rate / kind.limit(tasks, round_trip))],
                    ));
                }
            }
            tables.push(Table {
                id: format!("network_{store}_{millis}_ms"),
                title: format!("{store}, with a round trip of {millis} ms"),
                columns: vec![Column::new("per second", "per_second"), Column::new("share", "share")],
                rows,
            });
        }
    }
    Ok(Part::new(tables, NOTES))
}

/// Returns the holds per second.
async fn rate(url: &str, kind: Kind, clients: u32, tasks: u32, span: Duration) -> Result<f64, Failure> {
    let (key, mut connected) = (LeaseId::fresh().to_string(), Vec::new());
    for _ in 0..clients {
        connected.push(Client::connect(url, kind, &key).await?);
    }
    let start = Instant::now() + span / 2;
    let measured = start..start + span;
    let mut running = JoinSet::new();
    for (task, client) in (0..tasks).zip(connected.iter().cycle()) {
        let (client, key, measured) = (client.clone(), key.clone(), measured.clone());
        running.spawn(async move {
            let mut holds = 0_u32;
            while Instant::now() < measured.end {
                let has_held = client.hold(kind, &key, task).await?;
                holds += u32::from(has_held && measured.contains(&Instant::now()));
            }
            Ok(holds)
        });
    }
    let holds = running.join_all().await.into_iter().sum::<Result<u32, Failure>>()?;
    Ok(f64::from(holds) / span.as_secs_f64())
}

impl Kind {
    /// The most holds per second.
    fn limit(self, tasks: u32, round_trip: Duration) -> f64 {
        let holders = match self {
            Kind::OneKey => 1,
            Kind::Permit | Kind::TriedPermit | Kind::PeersPermit | Kind::Member => PERMITS,
            Kind::OwnKey | Kind::Reader | Kind::Any | Kind::All => tasks,
        };
        let by_locks = f64::from(holders) / (HOLD + round_trip).as_secs_f64();
        by_locks.min(f64::from(tasks) / (HOLD + 2 * round_trip).as_secs_f64())
    }
}

#[derive(Clone)]
enum Client {
    Tasklock(Locker),
    Distributed(Arc<RedisDistributedSemaphore>),
}

impl Client {
    async fn connect(url: &str, kind: Kind, key: &str) -> Result<Self, Failure> {
        if kind == Kind::PeersPermit {
            let provider = RedisLockProvider::new(url).await.map_err(|e| e.to_string())?;
            return Ok(Client::Distributed(provider.create_semaphore(key, PERMITS).into()));
        }
        let lock = tasklock::connect(url).await?;
        if kind == Kind::Member {
            lock.pool(key).assign((0..PERMITS).map(|member| member.to_string())).await?;
        }
        Ok(Client::Tasklock(lock))
    }

    /// Holds one lock. Returns `false` if a try found none.
    async fn hold(&self, kind: Kind, key: &str, task: u32) -> Result<bool, Failure> {
        // A `Sleep` would begin before the grant.
        let work = async { sleep(HOLD).await };
        let lock = match self {
            Client::Tasklock(lock) => lock,
            Client::Distributed(permits) => {
                let permit = permits.acquire(None).await.map_err(|e| e.to_string())?;
                work.await;
                permit.release().await.map_err(|e| e.to_string())?;
                return Ok(true);
            }
        };
        match kind {
            Kind::OwnKey => lock.synchronized(format!("{key}:{task}"), work).await?,
            Kind::OneKey => lock.synchronized(key, work).await?,
            Kind::Reader => lock.rw(key).reader().synchronized(work).await?,
            Kind::Permit | Kind::PeersPermit => lock.semaphore(key, PERMITS).synchronized(work).await?,
            Kind::TriedPermit => return Ok(lock.semaphore(key, PERMITS).try_synchronized(work).await?.is_some()),
            Kind::Member => lock.pool(key).synchronized(work).await?,
            Kind::Any => lock.any((0..64).map(|number| format!("{key}:{number}"))).synchronized(work).await?,
            Kind::All => lock.all((0..4).map(|number| format!("{key}:{task}:{number}"))).synchronized(work).await?,
        }
        Ok(true)
    }
}
