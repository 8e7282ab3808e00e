//! A service that handles one request at a time for each teamspace: `cargo run --example axum`.
//!
//! ```text
//! curl -X POST localhost:3000/teamspaces/acme/index/100    # indexes 100 pages of acme, 10 ms each
//! curl -X POST localhost:3000/teamspaces/acme/pages        # adds a page, even if curl is interrupted during the commit
//! curl -X POST localhost:3000/teamspaces/acme/publish      # 409 if another request has the lock for acme
//! curl localhost:3000/teamspaces/acme                      # shows the holder of the lock for acme
//! curl localhost:3000/ready                                # 503 if the store of the locks does not answer
//! curl localhost:3000/metrics                              # waits, holds and losses, for Prometheus
//! ```
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `ADDR` | `127.0.0.1:3000` | address of the service |
//! | `TASKLOCK_URL` | `memory:` | store of the locks; several instances need a common one, such as `redis://host` |
//!
//! Ctrl-C or SIGTERM ends the service after the requests in progress.

use std::{
    collections::HashMap,
    env,
    error::Error,
    process::ExitCode,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{
    Router,
    extract::{Path, Request, State},
    http::StatusCode,
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};
use tasklock::{Fence, FencingToken, LockError, Locker, errors::StaleToken, synchronized};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

/// Longest wait of a request for its lock. After that, the client gets 503 and can retry.
const WAIT: Duration = Duration::from_secs(1);
/// Longest time of a request that has no `wait`. After that, the client gets 504.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time for requests in progress after a signal. Choose less than your platform waits before it kills the process.
const DRAIN: Duration = Duration::from_secs(20);
/// Limits of the histograms, in seconds.
const BUCKETS: &[f64] = &[0.001, 0.005, 0.025, 0.1, 0.5, 1.0, 5.0, 30.0, 300.0];

#[tokio::main]
async fn main() -> ExitCode {
    match serve().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("axum: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn serve() -> Result<(), Box<dyn Error>> {
    let url = env::var("TASKLOCK_URL").unwrap_or_else(|_| "memory:".to_owned());
    let address = env::var("ADDR").unwrap_or_else(|_| "127.0.0.1:3000".to_owned());
    let metrics = record_metrics()?;
    let lock = tasklock::connect(&url).await?;
    let listener = TcpListener::bind(&address).await.map_err(|e| format!("{address}: {e}"))?;
    println!("listening on {}, store of the locks: {}", listener.local_addr()?, lock.capabilities().backend);

    let service = axum::serve(listener, app(lock.clone(), metrics)).with_graceful_shutdown(stopped());
    tokio::select! {
        served = service => served?,
        () = async { stopped().await; sleep(DRAIN).await } => println!("some requests take too long and are abandoned"),
    }
    // After the requests, because a shutdown rejects new work. It gives the bodies that still run 5 s to finish.
    let drained = lock.shutdown().await;
    println!("stopped; locks still held: {}", drained.lost);
    Ok(())
}

/// With the feature `metrics`, tasklock reports to this recorder.
fn record_metrics() -> Result<PrometheusHandle, BuildError> {
    let metrics = PrometheusBuilder::new().with_recommended_naming(true).set_buckets(BUCKETS)?.install_recorder()?;
    let recorded = metrics.clone();
    // The recorder keeps each sample until the next scrape or upkeep.
    tokio::spawn(async move {
        loop {
            sleep(Duration::from_secs(5)).await;
            recorded.run_upkeep();
        }
    });
    Ok(metrics)
}

fn app(lock: Locker, metrics: PrometheusHandle) -> Router {
    Router::new()
        .route("/teamspaces/{teamspace}", get(status))
        .route("/teamspaces/{teamspace}/index/{pages}", post(index))
        .route("/teamspaces/{teamspace}/pages", post(add_page).layer(from_fn(time_limit)))
        .route("/teamspaces/{teamspace}/publish", post(publish))
        .route("/ready", get(ready))
        .route("/metrics", get(|| async move { metrics.render() }))
        .with_state(App { lock, database: Arc::default() })
}

#[derive(Clone)]
struct App {
    lock: Locker,
    database: Arc<Database>,
}

/// Waits for the lock of the teamspace. If the lock is not free in time, the response is 503 with `Retry-After`.
///
/// If the client disconnects, axum drops this future. That stops the body and releases the lock. A later request can continue
/// the work, and the token rejects a write that arrives late.
#[synchronized("teamspace", lock = app.lock, wait = WAIT, guard = lease)]
async fn index(State(app): State<App>, Path((teamspace, pages)): Path<(String, u32)>) -> Result<String, Failure> {
    for _ in 0..pages {
        // Without the lock, two requests could read one number and lose a page.
        let indexed = app.database.pages(&teamspace);
        sleep(Duration::from_millis(10)).await;
        app.database.write(&teamspace, indexed + 1, lease.fencing_token())?;
    }
    Ok(format!("{} pages of {teamspace} indexed\n", app.database.pages(&teamspace)))
}

/// With `detach`, the body keeps the lock until it ends, even if the client disconnects or the timeout drops this future. So the next
/// request cannot read the teamspace while the commit is on its way.
#[synchronized("teamspace", lock = app.lock, detach, guard = lease)]
async fn add_page(State(app): State<App>, Path(teamspace): Path<String>) -> Result<String, Failure> {
    let page = app.database.pages(&teamspace) + 1;
    sleep(Duration::from_millis(400)).await; // a slow commit
    app.database.write(&teamspace, page, lease.fencing_token())?;
    Ok(format!("page {page} of {teamspace} added\n"))
}

async fn time_limit(request: Request, next: Next) -> Response {
    timeout(TIMEOUT, next.run(request)).await.unwrap_or_else(|_| StatusCode::GATEWAY_TIMEOUT.into_response())
}

/// Does not wait: the response is 409 with `Retry-After` if another request has the lock of the teamspace.
#[synchronized("teamspace", lock = app.lock, try_only)]
async fn publish(State(app): State<App>, Path(teamspace): Path<String>) -> Result<String, Failure> {
    Ok(format!("{} pages of {teamspace} published\n", app.database.pages(&teamspace)))
}

/// The holder of the teamspace. `#[synchronized("teamspace")]` locks this key.
async fn status(State(app): State<App>, Path(teamspace): Path<String>) -> Result<String, Failure> {
    let state = app.lock.inspect(format!("teamspace={teamspace}")).await?;
    Ok(state.holder.map_or_else(|| "free\n".to_owned(), |holder| format!("held by {holder}\n")))
}

/// For the load balancer: 200 if the store of the locks answers.
async fn ready(State(app): State<App>) -> Result<&'static str, Failure> {
    app.lock.ping().await?;
    Ok("ready\n")
}

/// The errors of a handler. `#[synchronized]` needs `From<LockError>`.
enum Failure {
    Lock(LockError),
    Stale(StaleToken),
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        Failure::Lock(error)
    }
}

impl From<StaleToken> for Failure {
    fn from(error: StaleToken) -> Self {
        Failure::Stale(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self {
            Failure::Lock(error) => error.into_response(),
            Failure::Stale(error) => {
                eprintln!("{error}");
                (StatusCode::CONFLICT, "another request has a newer lease\n").into_response()
            }
        }
    }
}

/// Stands for a database. Each teamspace has its number of pages and the highest fencing token of a write.
#[derive(Default)]
struct Database(Mutex<HashMap<String, (u64, Fence)>>);

impl Database {
    fn pages(&self, teamspace: &str) -> u64 {
        let rows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        rows.get(teamspace).map_or(0, |(pages, _)| *pages)
    }

    /// `UPDATE … SET pages = $pages, fence = $token WHERE teamspace = $teamspace AND fence <= $token`.
    fn write(&self, teamspace: &str, pages: u64, token: FencingToken) -> Result<(), StaleToken> {
        let mut rows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (written, fence) = rows.entry(teamspace.to_owned()).or_default();
        fence.admit(token)?;
        *written = pages;
        Ok(())
    }
}

/// Completes at Ctrl-C or SIGTERM.
async fn stopped() {
    let interrupted = async {
        // If no handler can be installed, Ctrl-C ends the process at once.
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = interrupted => {}
        () = terminated() => {}
    }
}

#[cfg(unix)]
async fn terminated() {
    use tokio::signal::unix::{SignalKind, signal};
    match signal(SignalKind::terminate()) {
        Ok(mut signal) => drop(signal.recv().await),
        Err(_) => std::future::pending().await,
    }
}

#[cfg(not(unix))]
async fn terminated() {
    std::future::pending().await
}
