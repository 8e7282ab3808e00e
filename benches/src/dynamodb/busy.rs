//! One busy lock in DynamoDB: waits, requests and fairness.

use std::{array, path::Path, process::Command, time::Duration};

use tasklock::Locker;
use tasklock_tests::servers::dynamodb::{Emulator, Kind};
use tokio::runtime::Runtime;

use super::{
    KEY, PEERS,
    load::{self, Turn},
    make_table,
};
use crate::{
    apart::Apart,
    report::{Cell, Column, Table},
    stats::quantile,
    subject::Failure,
};

const DLOCK: &str = "dlock";

pub(super) fn run(
    runtime: &Runtime,
    emulator: &Emulator,
    span: Duration,
    dlock: Option<&Path>,
    wants: impl Fn(&str) -> bool,
) -> Result<Table, Failure> {
    runtime.block_on(make_table(emulator.store().client(), DLOCK, "lock_name"))?;
    let mut rows = Vec::new();
    for name in ["tasklock", "dynamodb-lease"].into_iter().chain(dlock.map(|_| DLOCK)).filter(|name| wants(name)) {
        let measure = |load: &str| match dlock.filter(|_| name == DLOCK) {
            Some(program) => {
                let process =
                    Apart::start(Command::new(program).args([&format!("http://{}", emulator.address()), DLOCK]))?;
                process.ask(&format!("{load} {}", span.as_millis()))
            }
            None => runtime.block_on(in_this_process(emulator, name, load, span)),
        };
        emulator.proxy().reset_counts();
        let (mut waits, requests) = (measure("arrivals")?, emulator.proxy().seen());
        waits.sort_by(f64::total_cmp);
        // No item has more than 1 KB, and DynamoDB also bills a write that it rejects.
        let writes = requests.iter().filter(|kind| !matches!(kind, Kind::Read | Kind::Check | Kind::Describe)).count();
        let turns: Vec<_> = measure("crowd")?.into_iter().map(|turns| turns as usize).collect();
        let cells = vec![
            Cell::of(quantile(&waits, 0.5)),
            Cell::of(quantile(&waits, 0.99)),
            Cell::ratio(requests.len() as f64 / waits.len() as f64),
            Cell::ratio(writes as f64 / waits.len() as f64),
            Cell::share(turns.iter().min().copied().zip(turns.iter().max().copied())),
        ];
        rows.push((name.to_owned(), cells));
    }
    let columns = vec![
        Column::new("wait p50 ms", "wait_p50_ms"),
        Column::new("p99 ms", "wait_p99_ms"),
        Column::new("requests", "requests"),
        Column::new("write units", "write_units"),
        Column::new("crowd, least:most", "least_over_most"),
    ];
    let title = "DynamoDB: one lock, 4 clients, 10 calls a second, held for 50 ms".to_owned();
    Ok(Table { id: "dynamodb_busy".to_owned(), title, columns, rows })
}

async fn in_this_process(emulator: &Emulator, name: &str, load: &str, span: Duration) -> Result<Vec<f64>, Failure> {
    if name == "tasklock" {
        let client = |_| {
            let lock = Locker::new(emulator.store());
            async move |turn: &Turn| Ok(lock.clone()?.synchronized(KEY, turn.hold()).await?)
        };
        return load::run(load, span, array::from_fn(client)).await;
    }
    let mut clients = Vec::new();
    for _ in 0..load::CLIENTS {
        let builder = dynamodb_lease::Client::builder().table_name(PEERS);
        let client = builder.build_and_check_db(emulator.store().client().clone()).await?;
        clients.push(async move |turn: &Turn| {
            let lease = client.acquire(KEY).await?;
            turn.hold().await;
            Ok(lease.release().await?)
        });
    }
    load::run(load, span, clients.try_into().map_err(|_| "one for each client")?).await
}
