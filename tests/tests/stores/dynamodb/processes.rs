//! Separate processes that are killed or paused by signals.

use std::time::Duration;

use tasklock::{Fence, FencingToken, Locker, Renew};
use tasklock_tests::{
    eventually,
    processes::Worker,
    servers::dynamodb::{Emulator, Fault, Gate, Kind, REGION, TABLE},
    soon,
};
use tokio::process::Command;

pub(crate) fn program() -> Command {
    Command::new(env!("CARGO_BIN_EXE_worker"))
}

async fn start(emulator: &Emulator, ttl: &str) -> Worker {
    let mut command = program();
    with_credentials(&mut command).env("TASKLOCK_URL", url(emulator, ttl));
    Worker::ready(command).await
}

pub(crate) fn url(emulator: &Emulator, ttl: &str) -> String {
    format!("dynamodb://{TABLE}?region={REGION}&endpoint=http://{}&ttl={ttl}", emulator.address())
}

/// Sets test credentials, and hides the AWS settings of the machine.
pub(crate) fn with_credentials(command: &mut Command) -> &mut Command {
    without_credentials(command).env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "hunter2")
}

pub(crate) fn without_credentials(command: &mut Command) -> &mut Command {
    let nowhere = "/nonexistent";
    command
        .env_clear()
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("AWS_CONFIG_FILE", nowhere)
        .env("AWS_SHARED_CREDENTIALS_FILE", nowhere)
}

/// A locker without renewals, so that its item does not change.
fn quiet(emulator: &Emulator) -> Locker {
    Locker::builder(emulator.store()).ttl(Duration::from_secs(600)).renew(Renew::Off).build().unwrap()
}

#[tokio::test]
async fn the_next_waiter_gets_the_lock_of_a_killed_holder() {
    let emulator = Emulator::start().await;
    let mut holder = start(&emulator, "3s").await;
    let first = FencingToken::new(holder.take("job").await);
    let waiter = tokio::spawn({
        let lock = quiet(&emulator);
        async move { lock.acquire("job").await.map(|guard| guard.fencing_token()) }
    });
    // The waiter must not get the lock while the holder renews.
    let renewed = emulator.proxy().count(Kind::Renew) + 3;
    eventually("the request", async || emulator.proxy().count(Kind::Renew) >= renewed).await;
    assert!(!waiter.is_finished(), "a waiter took over from a holder that renews its lease");
    holder.kill().await;
    let next = soon("the next step", waiter).await.unwrap().unwrap();
    assert!(next > first);
}

/// Each run of a cron line is a new process, which has observed nothing. The lease has no stamp.
#[tokio::test]
async fn a_new_process_that_only_tries_replaces_a_killed_holder() {
    let emulator = Emulator::start().await;
    let mut holder = start(&emulator, "3s").await;
    let (first, pid) = (holder.take("job").await, holder.pid());
    holder.kill().await;
    emulator.remove_stamps("tasklock:job");
    let is_overdue = async || quiet(&emulator).inspect("job").await.unwrap().holder.unwrap().overdue;
    soon("the next step", async {
        while !is_overdue().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    assert_eq!(start(&emulator, "3s").await.ask("try job").await, format!("busy {pid}"));
    assert!(start(&emulator, "3s").await.number("take_over job", "taken").await > first);
}

#[tokio::test]
async fn a_resumed_holder_changes_nothing() {
    let emulator = Emulator::start().await;
    let fence = Fence::new();
    let mut holder = start(&emulator, "3s").await;
    let old = FencingToken::new(holder.take("job").await);
    fence.admit(old).unwrap();
    // The holder is paused while a renewal is on its way.
    let gate = Gate::default();
    emulator.proxy().next(Kind::Renew, Fault::HoldRequest(gate.clone()));
    soon("the next step", gate.arrived()).await;
    holder.stop();
    let lock = quiet(&emulator);
    let guard = soon("the next step", lock.acquire("job")).await.unwrap();
    fence.admit(guard.fencing_token()).unwrap();
    let item = emulator.item("tasklock:job").unwrap();
    gate.open();
    soon("the next step", gate.carried_out()).await;
    assert_eq!(emulator.item("tasklock:job").unwrap(), item, "the renewal changed the item");
    // The resumed holder knows that its lease is lost, and its late write is rejected.
    holder.resume();
    assert!(holder.ask("lost job").await.starts_with("lost "));
    assert_eq!(holder.ask("write job").await, format!("write {old} false"));
    assert!(fence.admit(old).is_err(), "the database accepted a late write");
    assert_eq!(holder.ask("drop job").await, "AlreadyLost");
    holder.finish().await;
    assert_eq!(emulator.item("tasklock:job").unwrap(), item, "the old holder's release changed the item");
    assert!(guard.is_held());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn missing_credentials_or_regions_are_reported() {
    let emulator = Emulator::start().await;
    // Returns the error that the worker reports at its start or at its first acquisition.
    let run = async |url: &str, set_up: fn(&mut Command) -> &mut Command| {
        let mut command = program();
        set_up(&mut command).env("TASKLOCK_URL", url);
        let mut worker = Worker::spawn(command);
        let said = worker.answer().await;
        let message = if said == "ready" { worker.ask("take job").await } else { said };
        assert!(message.starts_with("failed "), "{message}");
        message
    };
    let message = run(&url(&emulator, "1s"), without_credentials).await;
    assert!(message.contains("no credentials"), "{message}");
    let message = run("dynamodb://locks", with_credentials).await;
    assert!(message.contains("AWS_REGION") && !message.contains("hunter2"), "{message}");
    let message = run("dynamodb://other?region=us-east-1&endpoint=http://127.0.0.1:1", with_credentials).await;
    assert!(message.contains("GetItem was not sent") && !message.contains("hunter2"), "{message}");
    // The region can come from the environment.
    let url = format!("dynamodb://nowhere?endpoint=http://{}", emulator.address());
    let message = run(&url, |command| with_credentials(command).env("AWS_REGION", REGION)).await;
    assert!(message.contains("no table `nowhere`"), "{message}");
}
