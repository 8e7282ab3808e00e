//! Kubernetes, S3, MySQL and etcd: the requests for a free lock, and the fairness of a busy one. Nothing here measures a time.

pub(crate) mod clients;
mod counting;

use std::{
    env,
    path::Path,
    process::Command,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
};

use tasklock_tests::servers::{Server, etcd::Etcd, kubernetes::Kubernetes, mysql::MySql, s3::Minio};
use tokio::runtime::Runtime;

use crate::{
    Plan,
    apart::Apart,
    report::{Cell, Column, Part, Table},
    stats::median,
    subject::Failure,
};

const NOTES: &str = "\
Single servers on loopback. Requests: the median for acquire and release. Cached: this process has used the key last. Not cached:
only another process has used the key. Turns: from the round with the median fairness.";

/// The number of processes that want one lock.
const PROCESSES: usize = 8;
const HOLD_MS: u64 = 5;
/// The number of free locks whose requests are counted.
const KEYS: usize = 15;

type Row = (String, Vec<Cell>);

pub(crate) fn run(
    runtime: &Runtime,
    plan: Plan,
    peers: Option<&Path>,
    wants: impl Fn(&str) -> bool,
) -> Result<Part, Failure> {
    let own = env::current_exe()?;
    let child = |name, library| Some(Subject { name, program: &own, arguments: vec!["--child", "records", library] });
    let peer = |name| peers.map(|program| Subject { name, program, arguments: Vec::new() });
    let wanted = |subjects: [Option<_>; 2]| -> Vec<Subject<'_>> {
        subjects.into_iter().flatten().filter(|subject: &Subject<'_>| wants(subject.name)).collect()
    };
    let rows = [
        on::<Kubernetes>(
            runtime,
            plan,
            &wanted([peer("kube-lease-manager"), child("tasklock, kubernetes", "tasklock")]),
        )?,
        on::<Minio>(runtime, plan, &wanted([None, child("tasklock, s3", "tasklock")]))?,
        on::<MySql>(runtime, plan, &wanted([peer("distributed-lock-mysql"), child("tasklock, mysql", "tasklock")]))?,
        on::<Etcd>(runtime, plan, &wanted([child("etcd's lock", "etcd"), child("tasklock, etcd", "tasklock")]))?,
    ];
    let table = Table {
        id: "records".to_owned(),
        title: format!("Records: requests for a free lock, and {} turns of {PROCESSES} processes", plan.record_turns),
        columns: vec![
            Column::new("cached", "requests_cached"),
            Column::new("not cached", "requests_not_cached"),
            Column::new("new key", "requests_new_key"),
            Column::new("least:most", "least_over_most"),
        ],
        rows: rows.into_iter().flatten().collect(),
    };
    Ok(Part::new(vec![table], NOTES))
}

/// A program that speaks the language of [`clients`]. The address follows its arguments.
struct Subject<'a> {
    name: &'static str,
    program: &'a Path,
    arguments: Vec<&'static str>,
}

fn on<S: Server>(runtime: &Runtime, plan: Plan, subjects: &[Subject<'_>]) -> Result<Vec<Row>, Failure> {
    if subjects.is_empty() {
        return Ok(Vec::new());
    }
    let server = runtime.block_on(S::start());
    let measure = |subject: &Subject<'_>| {
        let mut command = Command::new(subject.program);
        command.args(&subject.arguments).arg(server.plain_url()).envs(server.environment());
        let mut cells = requests(&mut command)?;
        let rounds =
            (0..plan.crowd_rounds).map(|round| turns(&mut command, &format!("busy-{round}"), plan.record_turns));
        cells.push(Cell::share(rounds.collect::<Result<Vec<_>, _>>()?));
        Ok((subject.name.to_owned(), cells))
    };
    subjects.iter().map(measure).collect()
}

/// Counts the requests of a turn with a cached record, without one, and on a new key.
fn requests(command: &mut Command) -> Result<Vec<Cell>, Failure> {
    let (first, second) = (Apart::start(command)?, Apart::start(command)?);
    let so_far = |client: &Apart| Ok::<_, Failure>(*client.ask("requests")?.first().ok_or("no figure")?);
    let count = |client: &Apart| {
        let turn = |key| {
            let before = so_far(client)?;
            client.ask(&format!("free-{key} 0"))?;
            Ok(so_far(client)? - before)
        };
        let counts = (0..KEYS).map(turn).collect::<Result<Vec<f64>, Failure>>()?;
        Ok::<_, Failure>(Cell::count(median(&counts, |count| *count) as usize))
    };
    let new_key = count(&first)?;
    Ok(vec![count(&first)?, count(&second)?, new_key])
}

/// Lets all processes compete until they have had `total` turns. Returns the fewest and the most turns of a process.
fn turns(command: &mut Command, key: &str, total: usize) -> Result<(usize, usize), Failure> {
    let clients = (0..PROCESSES).map(|_| Apart::start(command)).collect::<Result<Vec<_>, _>>()?;
    let (turn, taken) = (format!("{key} {HOLD_MS}"), AtomicUsize::new(0));
    // No process should still be connecting when the others begin.
    clients.iter().try_for_each(|client| client.ask(&turn).map(drop))?;
    let compete = |client: &Apart| {
        let mut own = 0;
        loop {
            client.ask(&turn)?;
            if taken.fetch_add(1, Relaxed) >= total {
                return Ok::<usize, Failure>(own);
            }
            own += 1;
        }
    };
    let mut turns = thread::scope(|scope| {
        let threads: Vec<_> = clients.iter().map(|client| scope.spawn(|| compete(client))).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| "a thread panicked")?).collect::<Result<Vec<_>, _>>()
    })?;
    turns.sort_unstable();
    Ok((turns[0], turns[PROCESSES - 1]))
}
