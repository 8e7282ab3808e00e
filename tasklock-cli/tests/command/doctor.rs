//! The race of `tasklock doctor`, and `--stress`.

use std::process::Output;

use rustix::process::Signal;
use serde_json::Value;
use tasklock_tests::{Shell, eventually, processes::signal, servers::RedisServer, soon, status, text};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Child,
};

/// Starts `doctor --stress`, and waits until a client has the lock that it keeps. No renewal is due during a test.
async fn stress(server: &RedisServer, flags: &str) -> Child {
    let shell = Shell::new(format!("{}?ttl=1h&timeout=30s", server.url()));
    let mut command = shell.command(format!("doctor --stress 1h {flags}").trim_end());
    let doctor = command.current_dir("/").spawn().unwrap();
    let observer = tasklock::connect(server.url()).await.unwrap();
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
    let mut doctor = stress(&server, "--json").await;
    server.kill();
    server.restart_empty();
    until_it_says(&mut doctor, r#"got "doctor-race-held-15""#).await;

    let output = interrupt(doctor).await;
    let race = race_in(&output);
    assert_eq!((status(&output), race["verdict"].as_str()), (1, Some("unsafe")), "{race}");
    let is_second_holder =
        |it: &Value| it["kind"] == "second_holder" && it["contest"] == "held" && it["at"].is_string();
    assert!(race["violations"].as_array().unwrap().iter().any(is_second_holder), "{race}");
    assert_eq!(race["contests"].as_array().unwrap().len(), 9, "{race}");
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
    let output = Shell::new(format!("{}?wait=0", server.url())).show("doctor").await;
    assert!(!text(&output.stdout).contains("is held by"), "{output:?}");
    assert!(text(&output.stdout).contains(" waiters "), "{output:?}");
}

#[tokio::test]
async fn stress_ends_by_itself_and_needs_a_time() {
    let shell = Shell::of_files();
    let race = race_in(&shell.show("doctor --stress 1s --json").await);
    assert!(race["length_ms"].as_u64() >= Some(1000) && race["violation_count"] == 0, "{race}");
    for (time, problem) in [("0", "the shortest race takes 1s"), ("5M", "months"), ("soon", "such as `30s`")] {
        let output = shell.show(&format!("doctor --stress {time}")).await;
        assert!(status(&output) == 64 && text(&output.stderr).contains(problem), "{output:?}");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn stress_that_ends_in_an_outage_has_no_verdict() {
        let server = RedisServer::durable();
        let doctor = stress(&server, "").await;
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
