//! A statement that was sent outlives its lock. A handler adds 1 to a row of PostgreSQL, and `curl` disconnects during the commit.

use std::{
    process::{Child, Stdio},
    sync::Arc,
    time::Duration,
};

use axum::{Router, extract::State, routing::post};
use tasklock::{LockError, Locker, MemoryLock, postgres::tokio_postgres, synchronized};
use tasklock_tests::{
    eventually,
    servers::{postgres::own_server, program},
    until_waiting,
};
use tokio::{net::TcpListener, task::spawn_blocking, time::sleep};
use tokio_postgres::{Client, NoTls};

/// While the test has the advisory lock 7, no commit ends.
const SCHEMA: &str = "
    CREATE TABLE counter (n int NOT NULL, fence bigint NOT NULL);
    INSERT INTO counter VALUES (0, 0);
    CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(7); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow AFTER UPDATE OF n ON counter INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()";

struct App {
    lock: Locker,
    database: String,
}

async fn connect(database: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(database, NoTls).await.expect("a connection");
    tokio::spawn(connection);
    client
}

async fn number(client: &Client, query: &str) -> i32 {
    client.query_one(query, &[]).await.expect("a row").get(0)
}

/// Begins a transaction with the statement `first`, reads the row, and writes it. The caller commits.
async fn add_one(app: &App, first: &str) -> Client {
    let (client, token) = (connect(&app.database).await, tasklock::current().expect("a lease").fencing_token());
    client.batch_execute(&format!("BEGIN; {}", first.replace("$token", &token.to_string()))).await.expect("a start");
    let n = number(&client, "SELECT n FROM counter").await + 1;
    let write = format!("UPDATE counter SET n = {n}, fence = {token} WHERE fence <= {token}");
    assert_eq!(client.execute(&write, &[]).await.expect("a write"), 1);
    client
}

async fn commit(client: Client) {
    client.batch_execute("COMMIT").await.expect("a commit");
}

#[synchronized(key = "counter", lock = app.lock, on_lost = finish)]
async fn plain(State(app): State<Arc<App>>) {
    commit(add_one(&app, "").await).await;
}

#[synchronized(key = "counter", lock = app.lock, detach)]
async fn detached(State(app): State<Arc<App>>) {
    commit(add_one(&app, "").await).await;
}

#[synchronized(key = "counter", lock = app.lock)]
async fn token_first(State(app): State<Arc<App>>) {
    commit(add_one(&app, "UPDATE counter SET fence = $token WHERE fence <= $token").await).await;
}

#[synchronized(key = "counter", lock = app.lock, guard = lease)]
async fn checked(State(app): State<Arc<App>>) {
    commit(add_one(&app, &lease.check_statement()).await).await;
}

async fn commits_outside(State(app): State<Arc<App>>) -> Result<(), LockError> {
    commit(
        app.lock
            .synchronized_detached("counter", {
                let app = app.clone();
                async move { add_one(&app, "").await }
            })
            .await?,
    )
    .await;
    Ok(())
}

/// Sends a second request during the commit of the first one, and ends the first client. Returns the row's number.
async fn two_requests(path: &str, first_releases_at_once: bool) -> i32 {
    let server = own_server().await;
    let lock = match path {
        "checked" => tasklock::connect(server.url()).await.expect("a locker"),
        _ => Locker::new(MemoryLock::new()).expect("a locker"),
    };
    let database = connect(&server.admin_url()).await;
    database.batch_execute(&format!("{SCHEMA}; SELECT pg_advisory_lock(7)")).await.expect("a table");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/{path}", listener.local_addr().expect("an address"));
    let (ended, mut handlers) = tokio::sync::watch::channel(0);
    let routes = Router::new()
        .route("/plain", post(plain))
        .route("/detached", post(detached))
        .route("/token_first", post(token_first))
        .route("/checked", post(checked))
        .route("/commits_outside", post(commits_outside))
        .layer(axum::middleware::from_fn(move |request, next: axum::middleware::Next| {
            let counted = Counted(ended.clone());
            async move { (next.run(request).await, counted).0 }
        }));
    let app = routes.with_state(Arc::new(App { lock: lock.clone(), database: server.admin_url() }));
    tokio::spawn(async { axum::serve(listener, app).await });

    let curl = || -> Child {
        let mut curl = program("curl");
        curl.args(["--disable", "--silent", "--fail", "--noproxy", "*", "--request", "POST", &url]);
        curl.stdout(Stdio::null()).spawn().expect("curl runs")
    };
    let blocked = async || number(&database, "SELECT count(DISTINCT pid)::int FROM pg_locks WHERE NOT granted").await;
    let mut first = curl();
    eventually("the first request commits", async || blocked().await == 1).await;
    let mut second = curl();
    if path != "commits_outside" {
        until_waiting(&lock, "counter", 1).await;
    }
    first.kill().and_then(|()| first.wait()).expect("the end of curl");
    handlers.wait_for(|ended| *ended == 1).await.expect("a service");
    if first_releases_at_once {
        eventually("the second request waits for the row", async || blocked().await == 2).await;
    } else {
        // Time for the second request to read the row, which it must not do.
        sleep(Duration::from_millis(400)).await;
    }
    database.batch_execute("SELECT pg_advisory_unlock(7)").await.expect("a release");
    assert!(spawn_blocking(move || second.wait()).await.expect("no panic").expect("the end of curl").success());
    number(&database, "SELECT n FROM counter").await
}

/// Counts the handlers that have ended or were dropped.
struct Counted(tokio::sync::watch::Sender<u8>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.send_modify(|ended| *ended += 1);
    }
}

#[tokio::test]
async fn a_disconnect_during_the_commit_loses_an_update() {
    assert_eq!(two_requests("plain", true).await, 1);
}

#[tokio::test]
async fn a_commit_after_the_body_loses_an_update() {
    assert_eq!(two_requests("commits_outside", true).await, 1);
}

#[tokio::test]
async fn a_detached_body_loses_no_update() {
    assert_eq!(two_requests("detached", false).await, 2);
}

#[tokio::test]
async fn a_token_that_is_stored_first_loses_no_update() {
    assert_eq!(two_requests("token_first", true).await, 2);
}

#[tokio::test]
async fn a_checked_transaction_loses_no_update() {
    assert_eq!(two_requests("checked", false).await, 2);
}
