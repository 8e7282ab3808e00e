//! One process holds and renews many leases. The process is this program, started again as a child.

use std::{
    env, fs,
    io::stdin,
    process::Command,
    time::{Duration, Instant},
};

use tasklock::Guard;
use tasklock_tests::servers::RedisServer;
use tokio::{runtime::Runtime, task::JoinSet};

use crate::{
    Plan,
    apart::Apart,
    redis::sent,
    report::{Cell, Column, Part, Table},
    stats::processor_time,
    subject::Failure,
};

const NOTES: &str = "\
One process holds leases of 30 s. % of a core: the processor time of this process, as a share of one core. KiB: the growth of
its resident memory for each lease, with keys and guards. requests: the commands that clients sent to the server. A script
counts as one.";

/// The number of tasks that acquire the leases.
const TASKS: usize = 64;

pub(crate) fn run(runtime: &Runtime, plan: Plan, wants: impl Fn(&str) -> bool) -> Result<Part, Failure> {
    let server = RedisServer::start();
    let subjects = [("tasklock, memory", "memory:".to_owned()), ("tasklock, redis", server.plain_url())];
    let rows = subjects.into_iter().filter(|(name, _)| wants(name)).map(|(name, url)| {
        let (figures, requests) = held(runtime, plan, &url, &server)?;
        let [per_second, core, kib] = figures;
        let cells = vec![Cell::of(per_second), Cell::of(core), Cell::ratio(kib), Cell::of(requests)];
        Ok::<_, Failure>((name.to_owned(), cells))
    });
    Ok(Part {
        tables: vec![Table {
            id: "held".to_owned(),
            title: format!("{} leases held and renewed for {} s", plan.held, plan.held_span.as_secs()),
            columns: vec![
                Column::new("acquired per second", "acquired_per_second"),
                Column::new("% of a core", "percent_of_a_core"),
                Column::new("KiB each", "kib_each"),
                Column::new("requests per second", "requests_per_second"),
            ],
            rows: rows.collect::<Result<_, _>>()?,
        }],
        notes: NOTES.into(),
    })
}

/// Returns the figures of the child, and the requests per second to the server while the child held its leases.
fn held(runtime: &Runtime, plan: Plan, url: &str, server: &RedisServer) -> Result<([f64; 3], f64), Failure> {
    let mut command = Command::new(env::current_exe()?);
    let child = Apart::start(command.args(["--child", "held", url]))?;
    let acquired = child.ask(&plan.held.to_string())?;
    runtime.block_on(server.reset_counts());
    let renewed = child.ask(&plan.held_span.as_secs().to_string())?;
    let counts = runtime.block_on(server.counts());
    child.end()?;
    let ([per_second, kib], [core]) = (&acquired[..], &renewed[..]) else { return Err("too few figures".into()) };
    Ok(([*per_second, *core, *kib], sent(&counts, &[]) / plan.held_span.as_secs_f64()))
}

/// Runs the child. Its argument is the address of the store. Its input is the number of leases, then the seconds to
/// hold them.
pub(crate) fn child(runtime: &Runtime, arguments: &[String]) -> Result<(), Failure> {
    let [url] = arguments else { return Err("the child needs the address of a store".into()) };
    let mut lines = stdin().lines();
    let mut next_number = || Ok::<usize, Failure>(lines.next().ok_or("the input has too few numbers")??.parse()?);
    let locker = runtime.block_on(tasklock::connect(url))?;
    let leases = next_number()?;
    let (started, before) = (Instant::now(), resident_kib()?);
    let guards = runtime.block_on(async {
        let mut tasks = JoinSet::new();
        for task in 0..TASKS {
            let locker = locker.clone();
            tasks.spawn(async move {
                let mut guards = Vec::new();
                for n in (task..leases).step_by(TASKS) {
                    guards.push(locker.acquire(format!("held:{n}")).await?);
                }
                Ok::<_, Failure>(guards)
            });
        }
        let mut all: Vec<Vec<Guard>> = Vec::new();
        while let Some(guards) = tasks.join_next().await {
            all.push(guards??);
        }
        Ok::<_, Failure>(all)
    })?;
    let per_second = leases as f64 / started.elapsed().as_secs_f64();
    println!("{per_second} {}", (resident_kib()? - before) / leases as f64);
    let span = Duration::from_secs(next_number()? as u64);
    let (rested, spent) = (Instant::now(), processor_time());
    std::thread::sleep(span);
    println!("{}", 100.0 * (processor_time() - spent).div_duration_f64(rested.elapsed()));
    // Waits until the parent has read the server's counters and closes the input.
    lines.for_each(drop);
    let lost = guards.iter().flatten().filter(|guard| !guard.is_held()).count();
    if lost > 0 {
        return Err(format!("{lost} of {leases} leases were lost").into());
    }
    drop(guards);
    runtime.block_on(locker.shutdown());
    Ok(())
}

fn resident_kib() -> Result<f64, Failure> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}
