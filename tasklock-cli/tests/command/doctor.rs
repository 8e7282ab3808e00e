//! The race of `tasklock doctor`, and `--stress`.

mod causes;

use std::process::Output;

use rustix::process::Signal;
use serde_json::Value;
use tasklock_tests::{
    Shell, eventually,
    processes::signal,
    servers::{RedisServer, with_parameters},
    soon, status, text,
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Child,
};

/// Starts `doctor --stress`, and waits until a client has the lock that it keeps. No lease expires during a test.
async fn stress(url: &str, flags: &str) -> Child {
    let shell = Shell::new(with_parameters(url, "ttl=1h&timeout=30s"));
    let mut command = shell.command(format!("doctor --stress 1h {flags}").trim_end());
    let doctor = command.current_dir("/").spawn().unwrap();
    let observer = tasklock::connect(url).await.unwrap();
    eventually("the race runs", async || !observer.inspect("doctor-race-held-15").await.unwrap().is_free()).await;
    doctor
}

async fn until_it_says(doctor: &mut Child, words: &str) {
    let mut lines = BufReader::new(doctor.stderr.as_mut().unwrap()).lines();
    soon(words, async { while !lines.next_line().await.unwrap().expect("a line").contains(words) {} }).await;
}

async fn interrupt(doctor: Child) -> Output {
    signal(doctor.id().unwrap(), Signal::INT);
    soon("the race ends", doctor.wait_with_output()).await.unwrap()
}

fn race_in(output: &Output) -> Value {
    let race: Value = serde_json::from_str(text(&output.stdout).lines().last().unwrap()).unwrap();
    assert_eq!(race["check"], "race", "{output:?}");
    race
}

#[tokio::test]
async fn stress_reports_the_second_holder_when_redis_loses_its_data() {
    let server = RedisServer::durable();
    let mut doctor = stress(&server.url(), "--json").await;
    // After a restart, the holders would reconnect and notice their loss.
    let _: String = server.ask(&["FLUSHALL"]).await;
    until_it_says(&mut doctor, r#"got "doctor-race-held-15""#).await;

    let output = interrupt(doctor).await;
    let race = race_in(&output);
    assert_eq!((status(&output), race["verdict"].as_str()), (1, Some("unsafe")), "{race}");
    let is_second_holder =
        |it: &Value| it["kind"] == "second_holder" && it["contest"] == "held" && it["at"].is_string();
    assert!(race["violations"].as_array().unwrap().iter().any(is_second_holder), "{race}");
    assert_eq!(race["contests"].as_array().unwrap().len(), 10, "{race}");
    assert!(race["slowest_moment"]["length_ms"].is_u64(), "{race}");
}

#[tokio::test]
async fn a_refused_connection_leaves_the_race_unchecked() {
    let server = RedisServer::durable();
    let shell = Shell::new(server.url());
    // Enough for the two clients of the other checks, each of which may have two connections.
    let _: String = server.ask(&["CONFIG", "SET", "maxclients", "5"]).await;
    let output = shell.show("doctor --json").await;
    let race = race_in(&output);
    assert!(race["verdict"] == "unchecked" && race["advice"].is_null(), "{race}");
    assert_eq!(race["unchecked"], "4 clients at once");
    assert_eq!(status(&output), 0, "{output:?}");
}

#[tokio::test]
async fn the_wait_of_the_address_fails_no_check() {
    let server = RedisServer::durable();
    let output = Shell::new(format!("{}&wait=0", server.url())).show("doctor").await;
    assert!(!text(&output.stdout).contains("is held by"), "{output:?}");
    assert!(text(&output.stdout).contains(" waiters "), "{output:?}");
}

#[tokio::test]
async fn stress_ends_by_itself_and_needs_a_time() {
    let shell = Shell::of_files();
    let race = race_in(&shell.show("doctor --stress 1s --json").await);
    assert!(race["length_ms"].as_u64() >= Some(1000) && race["violation_count"] == 0, "{race}");
    for (time, problem) in [("0", "the race must last at least 1s"), ("5M", "months"), ("soon", "such as `30s`")] {
        let output = shell.show(&format!("doctor --stress {time}")).await;
        assert!(status(&output) == 64 && text(&output.stderr).contains(problem), "{output:?}");
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn each_client_keeps_one_connection_to_postgres() {
    use tasklock_tests::servers::{Proxy, postgres};

    let server = postgres::own_server().await;
    let proxy = Proxy::to(server.port()).await;
    let shell = Shell::new(format!("{}?connections=20&timeout=30s", postgres::url_at(proxy.port())));
    let mut doctor = shell.command("doctor --stress 1h").spawn().unwrap();
    until_it_says(&mut doctor, "clients race").await;
    let has_run = async || server.count("SELECT FROM tasklock.entry WHERE key LIKE '%doctor-race-held-%'").await >= 16;
    eventually("the race runs", has_run).await;
    let sessions = async || server.count("SELECT FROM pg_stat_activity WHERE usename = 'service'").await;
    eventually("the four clients have four connections", async || sessions().await == 4).await;
    interrupt(doctor).await;
    // Each of five clients needs a second connection while it connects. One reads the revision, and six compare their
    // servers.
    assert_eq!(proxy.accepted(), 17);
}

#[cfg(feature = "stress")]
mod long {
    use std::time::Duration;

    use tasklock_tests::servers::RedisSentinels;

    use super::*;

    /// Waits for two lines of progress that show an outage which is over, and the same number of errors.
    async fn until_it_has_recovered(doctor: &mut Child) {
        let mut lines = BufReader::new(doctor.stderr.as_mut().unwrap()).lines();
        let mut last_errors = None;
        loop {
            let line = lines.next_line().await.unwrap().expect("a line");
            let is_over = line.contains("longest outage") && !line.ends_with("so far");
            let Some(errors) = line.split(", ").nth(1).filter(|_| is_over) else { continue };
            if last_errors.replace(errors.to_owned()).as_deref() == Some(errors) {
                return;
            }
        }
    }

    /// The replicas miss the last second of their master. Returns the exit status and the finding, after the store has
    /// recovered.
    #[allow(clippy::future_not_send)] // a test runs on one thread
    async fn drill_with_a_lagging_failover(replicas: u32) -> (i32, Value) {
        let all = RedisSentinels::start().await;
        let url = format!("{}?service={}&replicas={replicas}", all.plain_url(), all.service());
        let mut doctor = stress(&url, "--json").await;
        // By now, the replicas have the locks from the start of the drill.
        tokio::time::sleep(Duration::from_secs(2)).await;
        all.servers()[0].cut_off_replicas().await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        all.servers()[0].kill();
        all.another_than(0).await;
        all.servers()[0].restart();
        soon("the drill recovers", until_it_has_recovered(&mut doctor)).await;
        let output = interrupt(doctor).await;
        (status(&output), race_in(&output))
    }

    #[tokio::test]
    async fn stress_finds_a_failover_to_a_lagging_replica() {
        let (status, race) = drill_with_a_lagging_failover(0).await;
        assert_eq!((status, race["verdict"].as_str()), (1, Some("unsafe")), "{race}");
        assert!(race["violations"].as_array().unwrap().iter().any(|it| it["contest"] == "fresh"), "{race}");
    }

    #[tokio::test]
    async fn stress_finds_no_violation_if_locks_wait_for_all_replicas() {
        let (_, race) = drill_with_a_lagging_failover(2).await;
        assert_eq!(race["verdict"], "no_violation", "{race}");
        assert!(race["slowest_moment"]["length_ms"].as_u64() >= Some(2000), "{race}");
        let needed = &race["needed_ttl"];
        assert!(needed["rust_ms"].as_u64() >= Some(3000) && needed["cli_ms"].as_u64() >= Some(6000), "{race}");
    }

    #[tokio::test]
    async fn stress_that_ends_in_an_outage_has_no_verdict() {
        let server = RedisServer::durable();
        let doctor = stress(&server.url(), "").await;
        server.kill();
        let output = interrupt(doctor).await;
        let report = text(&output.stdout);
        for part in ["??  race      not checked: ", "violations: none", "semaphore"] {
            assert!(report.contains(part), "{part}: {report}");
        }
        // On a busy machine, another check may find that the store is slow.
        assert_eq!(status(&output), if report.contains("!!") { 1 } else { 69 }, "{report}");
    }
}
