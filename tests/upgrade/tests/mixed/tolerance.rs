//! The table of tolerance: each operation meets a slow store and a dead connection, with the default time limits and a round trip of 30 ms.
//!
//! The present code must pass each cell, unless [`limits`] lists it. The last release runs side by side with it, and checks that list: a
//! cell that it passes three times is no limit.

mod cell;
mod limits;
mod network;

use std::time::Duration;

use futures_util::future::join_all;
use tasklock_tests::{
    servers::{
        RedisQuorum, RedisServer, Server, dynamodb::Emulator, etcd::Etcd, kubernetes::Kubernetes, mysql::MySql,
        postgres::Postgres, rabbitmq::Broker, s3::Minio,
    },
    shared::network::Route,
};

use self::{
    cell::{Cell, Pool, Row},
    network::Fault,
};
use crate::{peer::Version, store::Kind};

/// Returns the time limits that the manual states for this operation on this store, in seconds.
fn stated_limits(kind: Kind, row: Row) -> Vec<f64> {
    let of_call = match row {
        Row::Release => 5.0,
        // The last limit is 12 s. But if all requests take 9.6 s, the lease ends within milliseconds of a reply, and chance decides.
        Row::Keep if kind == Kind::DynamoDb => return vec![3.0, 9.0, 12.5],
        Row::Keep => 12.0,
        Row::KeepWithGrace if kind == Kind::DynamoDb => return vec![3.0, 4.5, 8.0],
        Row::KeepWithGrace => 8.0,
        _ => 10.0,
    };
    let mut limits = match kind {
        // On these stores, `timeout` ends every call.
        Kind::Redis => vec![3.0],
        Kind::Quorum => vec![1.0],
        Kind::RabbitMq => vec![5.0],
        Kind::Postgres | Kind::Etcd => vec![5.0, of_call],
        Kind::DynamoDb | Kind::S3 => vec![3.0, of_call],
        _ => vec![of_call],
    };
    limits.dedup();
    limits
}

fn cells(kind: Kind) -> Vec<Cell> {
    let mut cells = Vec::new();
    for row in Row::ALL.into_iter().filter(|row| row.is_supported_by(kind)) {
        let delays = stated_limits(kind, row).into_iter().map(|limit| Duration::from_secs_f64(limit) * 8 / 10);
        let slow = delays.flat_map(|delay| [Fault::OneSlow(delay), Fault::AllSlow(delay)]);
        let dead = [Fault::Closed, Fault::Silent];
        cells.extend(slow.chain(dead).map(|fault| Cell::new(kind, row, fault, Pool::Small)));
        cells.extend(dead.map(|fault| Cell::new(kind, row, fault, Pool::Filled)));
    }
    cells
}

async fn check_table(kind: Kind, route: &Route<'_>) {
    let results = join_all(cells(kind).into_iter().map(|cell| check_cell(kind, route, cell))).await;
    let problems: Vec<_> = results.into_iter().flatten().collect();
    assert!(problems.is_empty(), "{kind:?}:\n{}", problems.join("\n"));
}

/// Prints the result of each version, and returns the violation.
async fn check_cell(kind: Kind, route: &Route<'_>, cell: Cell) -> Option<String> {
    let (release, present) = (Version::last_release(), Version::present());
    let (of_release, of_present) = tokio::join!(cell.run(route, &release), cell.run(route, &present));
    let marks = [&of_release, &of_present].map(|result| if result.is_ok() { "passes" } else { "FAILS " });
    let error = of_present.clone().and(of_release.clone()).err().unwrap_or_default();
    println!("{}  {kind:?} {cell}  {error}", marks.join(" "));

    if !limits::is_limit(kind, cell) {
        return of_present.err().map(|error| format!("{cell}: {error}"));
    }
    of_release.ok()?;
    tokio::try_join!(cell.run(route, &release), cell.run(route, &release)).ok()?;
    Some(format!("{cell} is listed as a limit, but the release has passed it three times"))
}

macro_rules! on {
    ($($test:ident: $server:ty, $kind:ident;)+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $test() {
            let server = <$server as Server>::start().await;
            check_table(Kind::$kind, &Route::to(&server)).await;
        }
    )+};
}

on! {
    dynamodb: Emulator, DynamoDb;
    etcd: Etcd, Etcd;
    kubernetes: Kubernetes, Kubernetes;
    mysql: MySql, MySql;
    postgres: Postgres, Postgres;
    rabbitmq: Broker, RabbitMq;
    redis: RedisServer, Redis;
    s3: Minio, S3;
}

/// The fault hits all servers, because a minority would not matter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum() {
    let server = <RedisQuorum as Server>::start().await;
    check_table(Kind::Quorum, &Route::to_quorum(&server)).await;
}
