//! A master that may have lost locks grants no new ones for a while.
//!
//! A test that only looks for the error sets a quarantine of an hour, so that a busy machine cannot miss it.

mod evictions;
mod failovers;
mod former_version;
mod healthy;
mod hosted;
#[cfg(feature = "stress")]
mod long;
mod relay;
mod restarts;
mod sweep;

use std::time::Duration;

use tasklock::{Guard, LockError, Locker, RedisConfig, Renew, connector, redis::Value};
use tasklock_tests::{
    servers::{PATIENCE, RedisServer, with_parameters},
    soon,
};

const HOUR: Duration = Duration::from_secs(3600);
const MARK: &str = "{tasklock:}:1:server";
/// A part of the warning about a check that does not work.
const UNPROTECTED: &str = "cannot check the server's mark";

/// Connects with this quarantine, and retries for longer than a failover takes.
async fn locker(url: &str, quarantine: &str) -> Locker {
    let url = with_parameters(url, &format!("timeout=30s&quarantine={quarantine}"));
    connector(url).await.unwrap().patience(PATIENCE).build().unwrap()
}

/// As [`locker`], but checks the mark before the first attempt, as `connect` does.
async fn checked_locker(url: &str, quarantine: &str) -> Locker {
    let url = with_parameters(url, &format!("timeout=30s&quarantine={quarantine}"));
    let backend = RedisConfig::from_url(&url).unwrap().connect().await.unwrap();
    backend.check_format("tasklock").await.unwrap();
    Locker::builder(backend).patience(PATIENCE).build().unwrap()
}

async fn info(server: &RedisServer, field: &str) -> String {
    let info: String = server.ask(&["INFO"]).await;
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap().to_owned()
}

/// Writes the mark of a server that has lost nothing, in format 1. That spares the wait for a new server.
async fn mark(server: &RedisServer) {
    let mark = format!("{} {} - - 0 0 0 0 0", info(server, "run_id").await, info(server, "master_replid").await);
    let _: Value = server.ask(&["SET", MARK, &mark]).await;
}

/// Gives the server's only mark another `run_id`, as it has after a restart from a snapshot.
async fn pretend_restart(server: &RedisServer) {
    let [key]: [String; 1] = server.ask(&["KEYS", "*:1:server"]).await;
    let _: Value = server.ask(&["SETRANGE", &key, "0", "former"]).await;
}

/// Holds a lock that no regular renewal checks during the test.
async fn hold(lock: &Locker, key: &str) -> Guard {
    lock.key(key).ttl(HOUR).renew(Renew::Every(HOUR / 3)).acquire().await.unwrap()
}

/// Tries until the locker reaches a master, and returns the error of its quarantine.
async fn refusal(lock: &Locker, key: &str) -> LockError {
    let tries = async {
        loop {
            let error = lock.acquire_if_free(key).await.expect_err("a quarantine");
            if error.is_quarantined() {
                break error;
            }
            assert!(error.is_retryable() && !error.is_contended(), "{error}");
        }
    };
    soon("the locker meets the quarantine", tries).await
}

#[track_caller]
fn assert_names(error: &LockError, parts: [&str; 2]) {
    assert!(parts.iter().all(|part| error.to_string().contains(part)), "{error}");
}
