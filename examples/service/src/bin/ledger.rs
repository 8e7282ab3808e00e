//! The service of the table of defaults (`tests/defaults`). It uses tasklock as the README shows, **without any option**.
//!
//! Only the locks protect its accounts: an update takes no row lock before it reads, and checks no fencing token.
//! This file needs only tasklock, axum and tokio, so that it also compiles with another version of tasklock.
//!
//! | variable | meaning |
//! |---|---|
//! | `ADDR` | address of the service |
//! | `TASKLOCK_URL` | store of the locks |
//! | `LEDGER_URL` | PostgreSQL database with the tables of `tests/defaults/ledger.rs` |
//! | `UPDATES_PER_TERM` | number of updates after which a leader's work returns |

use std::{
    env,
    error::Error,
    process,
    time::{Duration, SystemTime},
};

use axum::{
    Router,
    extract::Path,
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::post,
};
use tasklock::{
    LockError,
    locks::Term,
    postgres::tokio_postgres::{self, Client, NoTls},
    synchronized,
    tower::LockLayer,
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    time::sleep,
};

/// Only the leader updates this account, so the leader's lock is its only protection.
const LEADERS_ACCOUNT: i32 = -1;
/// The time between the two transactions of a transfer, and between two steps of the leader's task.
const PAUSE: Duration = Duration::from_millis(100);

/// An account, and a name that is unique to the call.
type Deposit = Path<(i32, String)>;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let updates_per_term = env::var("UPDATES_PER_TERM")?.parse()?;
    let lock = tasklock::connect(&env::var("TASKLOCK_URL")?).await?;
    tasklock::install_default(lock.clone())?;

    let layer =
        LockLayer::from_extractor(lock.clone(), |Path((account, _)): Deposit| Some(format!("account={account}")));
    let app = Router::new()
        .route("/attribute/{account}/{call}", post(deposit_with_attribute))
        .route("/layer/{account}/{call}", post(deposit).route_layer(layer))
        .route("/transfer/{from}/{to}/{call}", post(transfer));
    let listener = TcpListener::bind(env::var("ADDR")?).await?;
    tokio::spawn(async { axum::serve(listener, app).await });

    lock.leader("billing").until(sigterm.recv()).run(|term| report(lead(term, updates_per_term))).await?;
    let began = SystemTime::now();
    lock.shutdown().await;
    connect().await?.execute("INSERT INTO shutdowns VALUES ($1, $2)", &[&i64::from(process::id()), &began]).await?;
    Ok(())
}

#[synchronized("account")]
async fn deposit_with_attribute(Path((account, call)): Deposit) -> Result<(), Failure> {
    Ok(update(&connect().await?, account, 1, "deposit", &call).await?)
}

async fn deposit(Path((account, call)): Deposit) -> Result<(), Failure> {
    Ok(update(&connect().await?, account, 1, "deposit", &call).await?)
}

/// Has two commits, so it must not be cancelled halfway.
#[synchronized(all("account={from}", "account={to}"))]
async fn transfer(Path((from, to, call)): Path<(i32, i32, String)>) -> Result<(), Failure> {
    let ledger = connect().await?;
    update(&ledger, from, -7, "debit", &call).await?;
    sleep(PAUSE).await;
    Ok(update(&ledger, to, 7, "credit", &call).await?)
}

/// The work of one term: spawns a task that stops with the term's token, and updates the leader's account.
async fn lead(term: Term, updates: u32) -> Result<(), tokio_postgres::Error> {
    let name = format!("{}/{}", process::id(), term.fencing_token());
    let (stop, term_name) = (term.cancellation_token(), name.clone());
    tokio::spawn(report(async move {
        let ledger = connect().await?;
        loop {
            // Read the clock before the token, so that a delayed task records no moment after its cancellation.
            let now = SystemTime::now();
            if stop.is_cancelled() {
                return Ok(());
            }
            ledger.execute("INSERT INTO task_steps VALUES ($1, $2)", &[&term_name, &now]).await?;
            sleep(PAUSE).await;
        }
    }));
    let ledger = connect().await?;
    for _ in 0..updates {
        update(&ledger, LEADERS_ACCOUNT, 1, "leader", &name).await?;
    }
    Ok(())
}

/// One transaction, which loses an update if it reads the account before the previous holder's commit has landed.
/// A cancelled caller drops its connection, which rolls back a transaction that has not sent its commit.
async fn update(
    ledger: &Client,
    account: i32,
    amount: i32,
    kind: &str,
    call: &str,
) -> Result<(), tokio_postgres::Error> {
    ledger.batch_execute("BEGIN").await?;
    let old = ledger.query_one("SELECT balance, updates FROM accounts WHERE id = $1", &[&account]).await?;
    let (balance, updates) = (old.get::<_, i32>(0) + amount, old.get::<_, i32>(1) + 1);
    let write = "UPDATE accounts SET balance = $2, updates = $3 WHERE id = $1";
    ledger.execute(write, &[&account, &balance, &updates]).await?;
    let entry = "INSERT INTO entries (account, amount, kind, call, process) VALUES ($1, $2, $3, $4, $5)";
    ledger.execute(entry, &[&account, &amount, &kind, &call, &i64::from(process::id())]).await?;
    // The test finds a commit in flight by this comment.
    ledger.batch_execute(&format!("COMMIT -- {kind} {call}")).await
}

async fn connect() -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(&env::var("LEDGER_URL").unwrap_or_default(), NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

async fn report(work: impl Future<Output = Result<(), tokio_postgres::Error>> + Send) {
    if let Err(error) = work.await {
        eprintln!("the leader cannot use the ledger: {error:?}");
    }
}

/// The response of a handler that has failed.
struct Failure(Box<Response>);

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        eprintln!("a request has no lock: {error}");
        Failure(Box::new(error.into_response()))
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        eprintln!("a request cannot use the ledger: {error:?}");
        Failure(Box::new(StatusCode::INTERNAL_SERVER_ERROR.into_response()))
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        *self.0
    }
}
