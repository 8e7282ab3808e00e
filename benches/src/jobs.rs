//! Few and many jobs: the time for each job must not grow with their number.

use std::time::{Duration, Instant, UNIX_EPOCH};

use tasklock::{LockError, Locker};
use tasklock_tests::servers::{RedisServer, postgres::own_server};
use tokio::{runtime::Runtime, task::JoinSet};

use crate::{
    Plan,
    report::{Cell, Column, Part, Table},
    stats::{median, micros},
    subject::Failure,
};

const NOTES: &str = "\
One process runs an empty job for each key concurrently, on loopback. Each job has ten past runs. The figures are the whole time,
divided by the number of jobs. `tasklock jobs --check` and `--runs` each make one listing.";

/// The ticks before the measurement, which fill the list of past runs.
const WARM_UP: u64 = 10;

pub(crate) fn run(runtime: &Runtime, plan: Plan, wants: impl Fn(&str) -> bool) -> Result<Part, Failure> {
    let redis = RedisServer::start();
    let postgres = runtime.block_on(own_server());
    let mut rows = Vec::new();
    for (store, url) in [("redis", redis.url()), ("postgres", postgres.url())] {
        for jobs in [10, plan.jobs] {
            let name = format!("{store}, {jobs} jobs");
            if wants(&name) {
                let rounds = runtime.block_on(measure(&url, jobs, plan.crowd_rounds))?;
                let cells = (0..3).map(|column| Cell::of(median(&rounds, |round| round[column]) / jobs as f64));
                rows.push((name, cells.collect()));
            }
        }
    }
    let columns = vec![
        Column::new("tick, µs", "tick_us"),
        Column::new("listing, µs", "listing_us"),
        Column::new("pause, µs", "pause_us"),
    ];
    Ok(Part::new(vec![Table { id: "jobs".to_owned(), title: "Time for each job".to_owned(), columns, rows }], NOTES))
}

/// Returns the times of a tick, a listing and a pause of all jobs in each round, in µs.
async fn measure(url: &str, jobs: usize, rounds: usize) -> Result<Vec<[f64; 3]>, Failure> {
    let lock = tasklock::connector(url).await?.prefix(format!("jobs-{jobs}")).build()?;
    let tick = |number| {
        let due = UNIX_EPOCH + Duration::from_secs(number);
        for_all(&lock, jobs, move |lock, key| async move { lock.once(key, due).run(async {}).await.map(drop) })
    };
    for number in 0..WARM_UP {
        tick(number).await?;
    }
    let mut times = Vec::new();
    for number in (WARM_UP..).take(rounds) {
        let ticked = tick(number).await?;
        let start = Instant::now();
        lock.job_statuses("").await?;
        let listed = start.elapsed();
        let paused = for_all(&lock, jobs, |lock, key| async move { lock.job(key).pause("").await.map(drop) }).await?;
        for_all(&lock, jobs, |lock, key| async move { lock.job(key).unpause().await.map(drop) }).await?;
        times.push([ticked, listed, paused].map(micros));
    }
    Ok(times)
}

/// Makes a call for each job concurrently, and returns the time until all have ended.
async fn for_all<F>(lock: &Locker, jobs: usize, call: impl Fn(Locker, String) -> F) -> Result<Duration, Failure>
where
    F: Future<Output = Result<(), LockError>> + Send + 'static,
{
    let start = Instant::now();
    let calls: JoinSet<_> = (0..jobs).map(|number| call(lock.clone(), format!("job={number}"))).collect();
    calls.join_all().await.into_iter().collect::<Result<(), _>>()?;
    Ok(start.elapsed())
}
