//! The four things that a named lock does for a service: `cargo run --example quickstart`.
//!
//! The locks are in the memory of this process. Set `TASKLOCK_URL` to use another store, such as `redis://localhost`. The program
//! ends by itself after a few seconds.

use std::{
    env,
    process::ExitCode,
    sync::LazyLock,
    time::{Duration, Instant},
};

use tasklock::{Fence, FencingToken, LockError, Locker, connect, synchronized};
use tokio::{sync::oneshot, time::sleep};

#[tokio::main]
async fn main() -> ExitCode {
    let url = env::var("TASKLOCK_URL").unwrap_or_else(|_| "memory:".to_owned());
    let lock = match connect(&url).await {
        Ok(lock) => lock,
        Err(error) => {
            eprintln!("quickstart: {error}");
            return ExitCode::FAILURE;
        }
    };
    match run(&lock).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quickstart: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(lock: &Locker) -> Result<(), LockError> {
    tasklock::install_default(lock.clone())?;
    let capabilities = lock.capabilities();
    println!("Store of the locks: {}. Fencing tokens: {:?}.", capabilities.backend, capabilities.fencing);

    step("1. Tasks 1 to 3 rebuild the index of acme, one after the other. Task 4 works on zeta and does not wait.");
    let (first, second, third, other) = tokio::join!(
        tokio::spawn(rebuild_index("acme", "task 1")),
        tokio::spawn(rebuild_index("acme", "task 2")),
        tokio::spawn(rebuild_index("acme", "task 3")),
        tokio::spawn(rebuild_index("zeta", "task 4")),
    );
    for task in [first, second, third, other] {
        task.expect("no task panics")?;
    }

    step("2. The main task holds the lock for acme. A rename waits for 300 ms. Then it fails and names the holder.");
    let guard = lock.acquire("teamspace=acme").await?;
    sleep(Duration::from_millis(100)).await;
    match rename("acme").await {
        Err(error) if error.is_contended() => say(format!("rename failed: {error}")),
        other => say(format!("unexpected: {other:?}")),
    }
    guard.release().await?;

    match lock.break_lock("teamspace=acme").await {
        Err(error @ LockError::Unsupported { .. }) => {
            step(&format!("Steps 3 and 4 need a store whose locks can be broken: {error}."));
        }
        _ => break_and_reject(lock).await?,
    }

    let drained = lock.shutdown().await;
    step(&format!("Done. Locks still held: {}.", drained.lost));
    Ok(())
}

async fn break_and_reject(lock: &Locker) -> Result<(), LockError> {
    step("3. An operator breaks the lock of a running import. tasklock stops the import.");
    let (started, has_started) = oneshot::channel();
    let operator = async {
        has_started.await.ok();
        sleep(Duration::from_millis(250)).await;
        match lock.break_lock("teamspace=acme").await {
            Ok(true) => say("operator has broken the lock for acme"),
            other => say(format!("unexpected: {other:?}")),
        }
    };
    let (outcome, ()) = tokio::join!(import("acme", started), operator);
    let old = match &outcome {
        Err(error @ LockError::Lost { token, .. }) => {
            say(format!("import failed: {error}"));
            *token
        }
        other => {
            say(format!("unexpected: {other:?}"));
            return Ok(());
        }
    };

    step("4. A late write of the stopped import arrives. The database rejects its low fencing token.");
    let database = Fence::new();
    let new = rebuild_index("acme", "task 5").await?;
    say(format!("database {} the write of task 5, token {new}", verdict(&database, new)));
    say(format!("database {} the late write of the import, token {old}", verdict(&database, old)));
    Ok(())
}

/// The argument names the lock: one call at a time runs for each teamspace, in all processes that use the store.
#[synchronized("teamspace", guard = lease)]
async fn rebuild_index(teamspace: &'static str, task: &'static str) -> Result<FencingToken, LockError> {
    let token = lease.fencing_token();
    say(format!("{task} has the lock for {teamspace}, token {token}"));
    sleep(Duration::from_millis(300)).await;
    say(format!("{task} is done with {teamspace}"));
    Ok(token)
}

/// This function shares its lock with `rebuild_index`, because the parameter has the same name.
/// A function without a return type returns `Result<(), LockError>`.
#[synchronized("teamspace", wait = Duration::from_millis(300))]
async fn rename(teamspace: &str) {
    say(format!("unexpected: rename has the lock for {teamspace}"));
}

/// The short ttl is for stores that cannot notify the holder of a broken lock: the next renewal comes after a second.
#[synchronized("teamspace", ttl = Duration::from_secs(3), guard = lease)]
async fn import(teamspace: &str, started: oneshot::Sender<()>) {
    let _stop = ReportStop;
    say(format!("import has the lock for {teamspace}, token {}", lease.fencing_token()));
    started.send(()).ok();
    for page in 1..=50 {
        sleep(Duration::from_millis(100)).await;
        say(format!("import has written page {page} of 50"));
    }
}

/// Prints a line when the body that owns it ends or is dropped.
struct ReportStop;

impl Drop for ReportStop {
    fn drop(&mut self) {
        say("import stops");
    }
}

fn verdict(database: &Fence, token: FencingToken) -> &'static str {
    if database.admit(token).is_ok() { "accepts" } else { "rejects" }
}

fn step(text: &str) {
    println!("\n{text}");
}

/// Prints a line with the time since the first line.
fn say(text: impl AsRef<str>) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    println!("{:>6} ms  {}", START.elapsed().as_millis(), text.as_ref());
}
