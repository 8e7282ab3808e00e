//! Something to see on each panel of `docs/deploy/dashboard.json`: `cargo run --example monitoring`.
//!
//! Tasks contend for a lock, some waits time out, and some leases are lost. There are also a job, a leader and shards, with the names
//! that `docs/deploy/alerts.yml` uses. Let Prometheus scrape `127.0.0.1:3000`, or the address in `ADDR`. Ctrl-C ends the program.

use std::{env, error::Error, future::pending, time::Duration};

use axum::{Router, routing::get};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tasklock::{LockError, Locker};
use tokio::{net::TcpListener, time::sleep};

/// Limits of the histograms, in seconds.
const BUCKETS: &[f64] = &[0.001, 0.005, 0.025, 0.1, 0.5, 1.0, 5.0, 30.0, 300.0];
const STEP: Duration = Duration::from_millis(50);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let metrics = PrometheusBuilder::new().with_recommended_naming(true).set_buckets(BUCKETS)?.install_recorder()?;
    tokio::spawn(keep_up(metrics.clone()));

    let lock = tasklock::connect("memory:").await?;
    for steps in 1..=4 {
        tokio::spawn(contend(lock.clone(), steps * STEP));
    }
    tokio::spawn(hang(lock.clone()));

    let listener = TcpListener::bind(env::var("ADDR").unwrap_or_else(|_| "127.0.0.1:3000".to_owned())).await?;
    println!("listening on {}, with the path /metrics", listener.local_addr()?);
    let app = Router::new().route("/metrics", get(|| async move { metrics.render() }));
    tokio::select! {
        served = axum::serve(listener, app) => served?,
        reported = report(&lock) => reported?,
        led = lock.leader("billing").until(pending::<()>()).run(|_| pending()) => led?,
        owned = lock.shards("outbox", 16).until(pending::<()>()).run(async |_| pending().await) => owned?,
    }
    Ok(())
}

/// The recorder keeps each sample until the next scrape or upkeep.
async fn keep_up(metrics: PrometheusHandle) {
    loop {
        sleep(Duration::from_secs(5)).await;
        metrics.run_upkeep();
    }
}

/// The other tasks together hold the lock for longer than this task waits, so some waits time out.
async fn contend(lock: Locker, hold: Duration) {
    loop {
        _ = lock.key("teamspace=acme").wait(5 * STEP).synchronized(async { sleep(hold).await }).await;
    }
}

/// A body that hangs loses its lease after `max_hold`.
async fn hang(lock: Locker) {
    loop {
        _ = lock.key("import").max_hold(20 * STEP).synchronized(pending::<()>()).await;
    }
}

/// A night lasts two seconds here.
async fn report(lock: &Locker) -> Result<(), LockError> {
    loop {
        _ = lock.once("nightly-report", 40 * STEP).run(sleep(STEP)).await?;
        sleep(10 * STEP).await;
    }
}
