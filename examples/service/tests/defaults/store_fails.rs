//! The rows in which the store restarts, or fails over to a replica that has missed the present locks.
//!
//! DynamoDB has no cell here, because its provider does both without a loss.

use std::sync::Arc;

use tasklock_tests::servers::{RedisSentinels, RedisServer, Server, postgres::Postgres};

use crate::cell::{Call, Cell, Route, Terms};

/// No transfers, because a body whose lock the store has lost is cancelled halfway.
const TRAFFIC: [Call; 2] = [Call::Stays(Route::Attribute), Call::Stays(Route::Layer)];

/// Causes the fault once, under traffic, and waits until the service works again.
async fn suffer(cell: &Arc<Cell>, fault: impl AsyncFn()) {
    let event = async || {
        cell.until_updates(20).await;
        fault().await;
        cell.until_updates(200).await;
    };
    cell.run(&TRAFFIC, |figures| figures.terms > 0, event).await;
}

mod restart {
    use super::{Cell, Postgres, RedisServer, Server, Terms, suffer};

    #[tokio::test]
    async fn redis() {
        let store = RedisServer::start();
        let crash = async || {
            store.kill();
            store.restart();
        };
        suffer(&Cell::on(&store, Terms::Endless).await, crash).await;
    }

    #[tokio::test]
    async fn postgres() {
        let store = <Postgres as Server>::start().await;
        let crash = async || {
            store.kill();
            store.restart();
        };
        suffer(&Cell::on(&store, Terms::Endless).await, crash).await;
    }
}

/// A deploy follows the start of the lag, so that the replicas also lack the leader's lock.
mod failover {
    use super::{Cell, Postgres, RedisSentinels, Server, Terms, suffer};

    #[tokio::test]
    async fn redis() {
        let store = RedisSentinels::start().await;
        let url = format!("{}?service={}", store.plain_url(), store.service());
        let cell = Cell::at(url, Vec::new(), Terms::Endless).await;
        let fail_over = async || {
            store.servers()[0].cut_off_replicas().await;
            cell.replace_all().await;
            store.servers()[0].kill();
            store.another_than(0).await;
        };
        suffer(&cell, fail_over).await;
    }

    #[tokio::test]
    async fn postgres() {
        let primary = <Postgres as Server>::start().await;
        let standby = primary.replica();
        let url = format!("postgres://service@127.0.0.1:{},127.0.0.1:{}/postgres", primary.port(), standby.port());
        let cell = Cell::at(url, Vec::new(), Terms::Endless).await;
        let fail_over = async || {
            standby.fall_behind(&primary).await;
            cell.replace_all().await;
            primary.kill();
            standby.promote().await;
        };
        suffer(&cell, fail_over).await;
    }
}
