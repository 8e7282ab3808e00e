//! A single server that is killed, and returns.

use std::time::{Duration, Instant};

use tasklock::{Ttl, redis::Value};
use tasklock_tests::{
    eventually, logged,
    servers::{RedisServer, RedisSettings},
    soon,
    wait_queue::{got, waiting},
};

use super::{HOUR, assert_names, hold, locker, mark, refusal};

/// A server whose snapshot has the mark, but no lock.
async fn with_snapshot() -> RedisServer {
    let server = RedisServer::start();
    mark(&server).await;
    let _: Value = server.ask(&["SAVE"]).await;
    server
}

fn crash(server: &RedisServer) {
    server.kill();
    server.restart();
}

#[tokio::test]
async fn no_kind_of_lock_is_granted_and_the_holder_learns_of_its_loss() {
    for restart in [RedisServer::restart_empty, |server: &RedisServer| server.restart()] {
        let server = with_snapshot().await;
        let old = locker(&server.url(), "1h").await;
        let guard = hold(&old, "job").await;
        server.kill();
        restart(&server);
        soon("the holder learns of its loss", guard.lost()).await;
        let error = refusal(&old, "job").await;
        assert_names(&error, ["in a restart", "appendonly yes"]);
        assert!((HOUR / 2..=HOUR).contains(&error.retry_after().unwrap()), "{error}");

        let (log, _gathering) = logged();
        let new = locker(&server.url(), "1h").await;
        new.pool("pool").assign(["member"]).await.unwrap();
        for lock in [&old, &new] {
            let errors = [
                lock.acquire_if_free("job").await.err(),
                lock.rw("job").reader().acquire_if_free().await.err(),
                lock.semaphore("job", 2).acquire_if_free().await.err(),
                lock.pool("pool").acquire_if_free().await.err(),
                lock.all(["a", "b"]).acquire_if_free().await.err(),
                lock.any(["a", "b"]).acquire_if_free().await.err(),
                lock.key("job").wait(Duration::from_millis(50)).acquire().await.err(),
            ];
            assert!(errors.iter().all(|error| error.as_ref().is_some_and(|it| it.is_quarantined())), "{errors:?}");
        }
        assert!(log.count("appendonly yes") > 0, "{:?}", log.lines());
        new.value("job").set("value", Ttl::Never).await.unwrap();
        eventually("no refused attempt holds the lock", async || new.inspect("job").await.unwrap().is_free()).await;
    }
}

#[tokio::test]
async fn a_master_that_takes_no_writes_at_first_keeps_its_quarantine() {
    let arguments = ["--min-replicas-to-write", "1"].map(str::to_owned).into();
    let server = RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() });
    let allow_writes = async || server.ask::<Value>(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;
    allow_writes().await;
    mark(&server).await;
    let lock = locker(&server.url(), "1h").await;
    let _guard = hold(&lock, "job").await;
    server.kill();
    server.restart_empty();
    eventually("the mark is checked twice", async || {
        _ = lock.acquire_if_free("job").await;
        server.counts().await.get("eval").is_some_and(|checks| *checks >= 2)
    })
    .await;
    allow_writes().await;
    refusal(&lock, "job").await;
}

#[tokio::test]
async fn a_queued_waiter_outlasts_the_quarantine() {
    let server = with_snapshot().await;
    let (holder, waiter) = (locker(&server.url(), "2s").await, locker(&server.url(), "2s").await);
    let guard = hold(&holder, "job").await;
    let waits = waiting(&waiter, "job", &holder, 0).await;
    let start = Instant::now();
    crash(&server);
    let next = got(waits).await;
    assert!(start.elapsed() >= Duration::from_secs(2) && next.fencing_token() > guard.fencing_token());
}

#[tokio::test]
async fn a_service_that_started_offline_meets_the_quarantine() {
    let server = with_snapshot().await;
    server.kill();
    let lock = locker(&format!("{}&start_offline=true", server.url()), "1h").await;
    server.restart();
    refusal(&lock, "job").await;
}

#[tokio::test]
async fn a_client_that_comes_after_the_quarantine_does_not_wait() {
    let server = with_snapshot().await;
    crash(&server);
    eventually("the restart is over a second ago", async || server.figure("uptime_in_seconds").await >= 3).await;
    assert!(locker(&server.url(), "1s").await.acquire_if_free("job").await.unwrap().is_some());
}

#[tokio::test]
async fn an_append_only_file_avoids_the_quarantine() {
    let server = RedisServer::durable();
    mark(&server).await;
    let lock = locker(&server.url(), "1h").await;
    let guard = hold(&lock, "job").await;
    crash(&server);
    for lock in [lock, locker(&server.url(), "1h").await] {
        soon("a free lock", lock.synchronized("free", async {})).await.unwrap();
    }
    assert!(guard.release().await.is_ok());
}

/// A server that has lost everything looks new, so its former clients must be able to come first.
#[tokio::test]
async fn the_first_client_of_a_new_server_waits_for_former_ones() {
    let server = RedisServer::start();
    assert!(locker(&server.url(), "1h").await.acquire_if_free("job").await.unwrap().is_some());
    assert!(server.figure("uptime_in_seconds").await >= 2);
}

#[tokio::test]
async fn zero_switches_it_off() {
    let server = with_snapshot().await;
    crash(&server);
    refusal(&locker(&server.url(), "1h").await, "job").await;
    assert!(locker(&server.url(), "0").await.acquire_if_free("job").await.unwrap().is_some());
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn the_cli_shows_a_quarantine_and_even_a_try_outlasts_it() {
    use tasklock_tests::{Shell, status, text};

    let server = with_snapshot().await;
    let shell = |quarantine| Shell::new(format!("{}?timeout=30s&quarantine={quarantine}", server.plain_url()));
    let start = Instant::now();
    crash(&server);
    let output = shell("2s").run("run job --try", "echo ran").await;
    assert_eq!((status(&output), text(&output.stdout).as_str()), (0, "ran\n"), "{output:?}");
    assert!(start.elapsed() >= Duration::from_secs(2));

    let doctor = soon("doctor ends", shell("1h").show("doctor")).await;
    assert!(text(&doctor.stdout).contains("may have lost locks in a restart"), "{doctor:?}");
    for command in ["ls", "sweep"] {
        let output = shell("1h").show(command).await;
        assert!(status(&output) == 0 && !text(&output.stdout).contains("server"), "{output:?}");
    }
    assert!(server.keys().await.contains_key(super::MARK));
}
