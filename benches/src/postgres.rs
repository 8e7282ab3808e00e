//! Locks in PostgreSQL, compared with a committed `UPDATE` and the advisory locks of the same server.

use std::{
    env,
    hash::{BuildHasher as _, RandomState},
    io::stdin,
    path::Path,
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use tasklock::{
    Locker,
    postgres::tokio_postgres::{self, Client, NoTls},
};
use tasklock_tests::servers::postgres::{Postgres, locker, own_server};
use tokio::{
    runtime::Runtime,
    task::{JoinSet, block_in_place},
    time::sleep,
};

use crate::{
    Plan,
    apart::Apart,
    report::{Cell, Column, Part, Table},
    stats::{Laps, Spread, interleave, median},
    subject::Failure,
};

const NOTES: &str = "\
PostgreSQL on loopback, fsync on. An advisory lock has no fencing token and no expiry, and it needs a connection for as long as
it is held. Tries repeat after a random pause of 1 to 20 ms. WAL: what the server writes to its log for each cycle.
Medians over interleaved rounds. Compare within one run only.";

/// The number of processes that want one lock.
const PROCESSES: usize = 8;
/// Each process also works for this time before and after the measurement, so that all processes compete throughout.
const MARGIN: Duration = Duration::from_millis(200);
const UPDATE: &str = "UPDATE account SET balance = balance - 10 WHERE id = 7";

pub(crate) fn run(
    runtime: &Runtime,
    plan: Plan,
    peer: Option<&Path>,
    wants: impl Fn(&str) -> bool,
) -> Result<Part, Failure> {
    let scene = Arc::new(runtime.block_on(Scene::open(peer))?);
    let is_measured = |step: &Step| wants(step.name()) && (*step != Step::Peer || peer.is_some());
    let steps: Vec<Step> = Step::ALL.into_iter().filter(is_measured).collect();
    let crowds: Vec<Crowd> = Crowd::ALL.into_iter().filter(|crowd| wants(crowd.name())).collect();
    let wanted = |loads: &[Load]| loads.iter().copied().filter(|load| wants(load.name)).collect::<Vec<_>>();
    let tables = vec![
        alone(runtime, plan, &scene, &steps)?,
        together(plan, &scene, &crowds)?,
        slow_commits(runtime, plan, &wanted(&Load::SLOW_COMMITS))?,
        rates(runtime, plan, &scene.server, &wanted(&Load::PEAK), ("postgres_peak", "a peak of requests"))?,
    ];
    Ok(Part::new(tables, NOTES))
}

/// A step that one client repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    RoundTrip,
    Update,
    /// The least that a lock in a table must do, if a crash is not to undo a grant.
    TwoUpdates,
    Cycle,
    HandOver,
    Advisory,
    Peer,
}

impl Step {
    const ALL: [Step; 7] =
        [Step::RoundTrip, Step::Update, Step::TwoUpdates, Step::Cycle, Step::HandOver, Step::Advisory, Step::Peer];

    fn name(self) -> &'static str {
        match self {
            Step::RoundTrip => "one round trip",
            Step::Update => "a committed UPDATE",
            Step::TwoUpdates => "two UPDATEs, only the first waits for the disk",
            Step::Cycle => "tasklock, acquire + release",
            Step::HandOver => "tasklock, from a release to the grant in another client",
            Step::Advisory => "advisory lock, lock + unlock",
            Step::Peer => "distributed-lock-postgres, acquire + release",
        }
    }
}

struct Scene {
    server: Postgres,
    client: Client,
    here: Locker,
    there: Locker,
    peer: Option<Apart>,
}

impl Scene {
    async fn open(peer: Option<&Path>) -> Result<Self, Failure> {
        let server = own_server().await;
        server.admin("CREATE TABLE account (id integer PRIMARY KEY, balance integer)").await;
        server.admin("INSERT INTO account VALUES (7, 0)").await;
        let (here, there) = (locker(&server.plain_url()).await, locker(&server.plain_url()).await);
        let peer = peer.map(|program| Apart::start(Command::new(program).arg(server.plain_url()))).transpose()?;
        Ok(Scene { client: server.client().await, server, here, there, peer })
    }

    /// Returns the time of each of `cycles`, and the bytes of WAL for all of them.
    async fn measure(&self, step: Step, cycles: usize) -> Result<(Laps, i64), Failure> {
        let (mut laps, before) = (Laps::default(), self.wal().await?);
        for cycle in 0..cycles {
            let key = format!("job:{}", cycle % 100);
            match step {
                Step::RoundTrip => drop(laps.time(self.client.simple_query("SELECT 1")).await?),
                Step::Update => drop(laps.time(self.client.simple_query(UPDATE)).await?),
                Step::TwoUpdates => {
                    let second = format!("SET LOCAL synchronous_commit = off; {UPDATE}");
                    laps.time(self.in_turn(UPDATE, &second)).await?;
                }
                Step::Cycle => drop(laps.time(async { self.here.acquire(key).await?.release().await }).await?),
                Step::HandOver => {
                    let guard = self.here.acquire("hot").await?;
                    let next = tokio::spawn({
                        let there = self.there.clone();
                        async move { there.acquire("hot").await }
                    });
                    while self.here.inspect("hot").await?.waiters == Some(0) {}
                    let granted = laps.time(async { tokio::join!(guard.release(), next) }).await;
                    granted.0?;
                    granted.1??.release().await?;
                }
                Step::Advisory => {
                    laps.time(self.in_turn("SELECT pg_advisory_lock(7)", "SELECT pg_advisory_unlock(7)")).await?
                }
                Step::Peer => {
                    let peer = self.peer.as_ref().ok_or("the program of the peer is missing")?;
                    // The program runs all cycles.
                    laps = block_in_place(|| peer.ask(&cycles.to_string()))?.into();
                    break;
                }
            }
        }
        Ok((laps, self.wal().await? - before))
    }

    async fn in_turn(&self, first: &str, second: &str) -> Result<(), Failure> {
        self.client.simple_query(first).await?;
        self.client.simple_query(second).await?;
        Ok(())
    }

    async fn wal(&self) -> Result<i64, Failure> {
        let bytes = "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint";
        Ok(self.client.query_one(bytes, &[]).await?.get(0))
    }
}

fn alone(runtime: &Runtime, plan: Plan, scene: &Arc<Scene>, steps: &[Step]) -> Result<Table, Failure> {
    let per_step = interleave(steps.len(), plan.crowd_rounds, |at| {
        let (scene, step, cycles) = (scene.clone(), steps[at], plan.redis_cycles);
        let measured = async move { scene.measure(step, cycles).await };
        let (laps, wal) = runtime.block_on(async { tokio::spawn(measured).await? })?;
        Ok((laps.rate(), Spread::from(laps), wal as f64 / cycles as f64))
    })?;
    let rows = steps.iter().zip(&per_step).map(|(step, rounds)| {
        let cells = [
            median(rounds, |(_, spread, _)| spread.p50),
            median(rounds, |(_, spread, _)| spread.p99),
            median(rounds, |(rate, ..)| *rate),
            median(rounds, |(.., wal)| *wal),
        ];
        (step.name().to_owned(), cells.map(Cell::of).into())
    });
    Ok(Table {
        id: "postgres".to_owned(),
        title: "PostgreSQL: one client at a time".to_owned(),
        columns: vec![
            Column::new("µs p50", "us_p50"),
            Column::new("µs p99", "us_p99"),
            Column::new("per second", "per_second"),
            Column::new("WAL bytes", "wal_bytes"),
        ],
        rows: rows.collect(),
    })
}

/// How [`PROCESSES`] processes get one lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Crowd {
    Queue,
    Tries,
    Advisory,
}

impl Crowd {
    const ALL: [Crowd; 3] = [Crowd::Queue, Crowd::Tries, Crowd::Advisory];

    fn name(self) -> &'static str {
        match self {
            Crowd::Queue => "tasklock",
            Crowd::Tries => "tasklock, only tries",
            Crowd::Advisory => "advisory lock",
        }
    }
}

/// Returns how often each process held the lock.
fn turns(scene: &Scene, crowd: Crowd, span: Duration) -> Result<Vec<usize>, Failure> {
    let mut command = Command::new(env::current_exe()?);
    command.args(["--child", "postgres", &scene.server.plain_url(), crowd.name()]);
    let children = (0..PROCESSES).map(|_| Apart::start(&mut command)).collect::<Result<Vec<_>, _>>()?;
    children.iter().try_for_each(|child| child.receive().map(drop))?;
    children.iter().try_for_each(|child| child.send(&span.as_millis().to_string()))?;
    children.iter().map(|child| Ok(child.receive()?.trim().parse()?)).collect()
}

/// Runs one of the processes. It prints a line when it is connected, reads the milliseconds to work, and prints its turns.
pub(crate) fn child(runtime: &Runtime, arguments: &[String]) -> Result<(), Failure> {
    let [url, name] = arguments else { return Err("the child needs an address and a way to lock".into()) };
    let crowd = Crowd::ALL.into_iter().find(|crowd| crowd.name() == name).ok_or("no such way to lock")?;
    let lock = runtime.block_on(locker(url));
    let (client, connection) = runtime.block_on(tokio_postgres::connect(url, NoTls))?;
    runtime.spawn(connection);
    println!("connected");
    let span = Duration::from_millis(stdin().lines().next().ok_or("the input is empty")??.parse()?);
    let work = runtime.spawn(async move {
        let (started, counted, mut turns) = (Instant::now(), MARGIN..MARGIN + span, 0);
        while started.elapsed() < counted.end + MARGIN {
            take_turn(crowd, &lock, &client).await?;
            turns += usize::from(counted.contains(&started.elapsed()));
        }
        Ok::<_, Failure>(turns)
    });
    println!("{}", runtime.block_on(work)??);
    Ok(())
}

/// Acquires the lock, holds it for 1 ms, and releases it.
async fn take_turn(crowd: Crowd, lock: &Locker, client: &Client) -> Result<(), Failure> {
    let guard = match crowd {
        Crowd::Queue => Some(lock.acquire("crowd").await?),
        Crowd::Tries => loop {
            match lock.acquire_if_free("crowd").await? {
                None => sleep(Duration::from_micros(1_000 + RandomState::new().hash_one(()) % 19_000)).await,
                guard => break guard,
            }
        },
        Crowd::Advisory => client.simple_query("SELECT pg_advisory_lock(8)").await.map(|_| None)?,
    };
    sleep(Duration::from_millis(1)).await;
    match guard {
        Some(guard) => drop(guard.release().await?),
        None => drop(client.simple_query("SELECT pg_advisory_unlock(8)").await?),
    }
    Ok(())
}

fn together(plan: Plan, scene: &Arc<Scene>, crowds: &[Crowd]) -> Result<Table, Failure> {
    let per_crowd = interleave(crowds.len(), plan.crowd_rounds, |at| turns(scene, crowds[at], plan.crowd_span))?;
    let rows = crowds.iter().zip(&per_crowd).map(|(crowd, rounds)| {
        let rate = median(rounds, |turns| turns.iter().sum::<usize>() as f64 / plan.crowd_span.as_secs_f64());
        let ends = |turns: &Vec<usize>| {
            (turns.iter().copied().min().unwrap_or_default(), turns.iter().copied().max().unwrap_or_default())
        };
        (crowd.name().to_owned(), vec![Cell::of(rate), Cell::share(rounds.iter().map(ends))])
    });
    Ok(Table {
        id: "postgres_crowd".to_owned(),
        title: format!("PostgreSQL: {PROCESSES} processes want one lock, and hold it for 1 ms"),
        columns: vec![Column::new("per second", "per_second"), Column::new("least:most", "least_over_most")],
        rows: rows.collect(),
    })
}

/// Tasks of one process. Each locks a key of its own.
#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    tasks: usize,
    parameters: &'static str,
}

impl Load {
    const SLOW_COMMITS: [Load; 3] = [
        Load { name: "tasklock, one task", tasks: 1, parameters: "" },
        Load { name: "tasklock, 16 tasks on 16 keys", tasks: 16, parameters: "" },
        Load { name: "tasklock, 16 tasks on 16 keys, 16 connections", tasks: 16, parameters: "?connections=16" },
    ];
    const PEAK: [Load; 2] = [
        Load { name: "tasklock, 16 tasks", tasks: 16, parameters: "" },
        Load { name: "tasklock, 1600 tasks", tasks: 1_600, parameters: "" },
    ];

    /// Returns the locks per second.
    async fn rate(self, server: &Postgres, span: Duration) -> Result<f64, Failure> {
        let (lock, mut tasks) = (locker(&format!("{}{}", server.plain_url(), self.parameters)).await, JoinSet::new());
        let (started, counted) = (Instant::now(), MARGIN..MARGIN + span);
        for task in 0..self.tasks {
            let (lock, counted) = (lock.clone(), counted.clone());
            tasks.spawn(async move {
                let mut locks = 0;
                while started.elapsed() < counted.end {
                    match lock.key(format!("job:{task}")).wait(Duration::from_secs(1)).acquire().await {
                        Err(error) if error.is_retryable() => sleep(Duration::from_millis(100)).await,
                        guard => {
                            guard?.release().await?;
                            locks += usize::from(counted.contains(&started.elapsed()));
                        }
                    }
                }
                Ok::<_, Failure>(locks)
            });
        }
        Ok(tasks.join_all().await.into_iter().sum::<Result<usize, _>>()? as f64 / span.as_secs_f64())
    }
}

/// A commit that waits for the disk takes 20 ms longer, as with a synchronous standby in another region.
fn slow_commits(runtime: &Runtime, plan: Plan, loads: &[Load]) -> Result<Table, Failure> {
    let server = runtime.block_on(own_server());
    server.reconfigure(&["commit_delay = 20000", "commit_siblings = 0"], &[]);
    rates(runtime, plan, &server, loads, ("postgres_slow_commits", "commits slowed by 20 ms"))
}

fn rates(
    runtime: &Runtime,
    plan: Plan,
    server: &Postgres,
    loads: &[Load],
    (id, title): (&str, &str),
) -> Result<Table, Failure> {
    let rate = |at: usize| runtime.block_on(loads[at].rate(server, plan.crowd_span));
    let per_load = interleave(loads.len(), plan.crowd_rounds, rate)?;
    let row = |(load, rounds): (&Load, &Vec<f64>)| (load.name.to_owned(), vec![Cell::of(median(rounds, |rate| *rate))]);
    Ok(Table {
        id: id.to_owned(),
        title: format!("PostgreSQL: {title}"),
        columns: vec![Column::new("per second", "per_second")],
        rows: loads.iter().zip(&per_load).map(row).collect(),
    })
}
