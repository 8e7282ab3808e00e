//! The table of tolerance: each operation meets a slow store and a dead connection, with the default time limits.
//!
//! The present code must pass each cell, unless [`limits`] lists it. The releases run side by side with it, and check that list: a cell
//! that a release passes three times is no limit, unless exclusion or another cell forbids it.

mod cell;
mod limits;
mod network;

use std::time::Duration;

use futures_util::future::join_all;
use tasklock_tests::servers::{
    RedisQuorum, RedisServer, Remote, Server, dynamodb::Emulator, etcd::Etcd, kubernetes::Kubernetes, mysql::MySql,
    postgres::Postgres, rabbitmq::Broker, s3::Minio,
};

use self::{
    cell::{Cell, Row, Target},
    limits::Reason,
    network::Fault,
};
use crate::{peer::Version, store::Kind};

/// Returns the time limits that the manual states for this operation on this store, in seconds.
fn stated_limits(kind: Kind, row: Row) -> Vec<f64> {
    let of_call = match row {
        Row::Release => 5.0,
        Row::Keep if kind == Kind::DynamoDb => return vec![3.0, 9.0, 12.0],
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
        cells.extend(slow.chain([Fault::Closed, Fault::Silent]).map(|fault| Cell::new(kind, row, fault)));
    }
    cells
}

async fn check_table(kind: Kind, target: &Target<'_>) {
    let problems = join_all(cells(kind).into_iter().map(|cell| check_cell(kind, target, cell))).await.concat();
    assert!(problems.is_empty(), "{kind:?}:\n{}", problems.join("\n"));
}

/// Prints the result of each version, and returns the violations.
async fn check_cell(kind: Kind, target: &Target<'_>, cell: Cell) -> Vec<String> {
    let releases = Version::released();
    let present = Version::present();
    let runs = releases.iter().chain([&present]).map(|version| cell.run(target, version));
    let mut results = join_all(runs).await;
    let marks: Vec<_> = results.iter().map(|result| if result.is_ok() { "passes" } else { "FAILS " }).collect();
    let last_error = results.iter().rev().find_map(|result| result.clone().err()).unwrap_or_default();
    println!("{}  {kind:?} {cell}  {last_error}", marks.join(" "));

    let of_present = results.pop().expect("a result for each version");
    let mut problems = Vec::new();
    match limits::reason(kind, cell) {
        None => problems.extend(of_present.err().map(|error| format!("{cell}: {error}"))),
        Some(Reason::NoReleasePasses) => {
            for (release, _) in releases.iter().zip(results).filter(|(_, result)| result.is_ok()) {
                if tokio::try_join!(cell.run(target, release), cell.run(target, release)).is_ok() {
                    problems.push(format!("{cell} is listed as a limit, but {release:?} has passed it three times"));
                }
            }
        }
        Some(Reason::Exclusion | Reason::Conflict) => {}
    }
    problems
}

async fn check_remote<S: Remote>(kind: Kind) {
    let server = S::start().await;
    let url_at = |ports: &[u16]| server.url_at(ports[0]);
    check_table(kind, &Target { server: &server, ports: vec![server.port()], url_at: &url_at }).await;
}

macro_rules! on {
    ($($test:ident: $server:ty, $kind:ident;)+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $test() {
            check_remote::<$server>(Kind::$kind).await;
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
    let ports = server.nodes.iter().map(RedisServer::port).collect();
    let url_at = |ports: &[u16]| {
        let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        format!("redis-quorum://{}?max_ttl=24h", hosts.join(","))
    };
    check_table(Kind::Quorum, &Target { server: &server, ports, url_at: &url_at }).await;
}
