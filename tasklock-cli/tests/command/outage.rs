//! Commands on a store that fails.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tasklock_tests::{
    processes::signal,
    servers::{RedisServer, RedisSettings},
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    time::timeout,
};

use super::{MOMENT, Shell, status, text, until_said};

#[tokio::test]
async fn a_store_that_is_down_is_awaited_no_longer_than_the_lock() {
    for (address, words) in [("redis://127.0.0.1:1", "run job --wait 1s"), ("redis://127.0.0.1:1?wait=1s", "run job")] {
        let shell = Shell::new(address.to_owned());
        let ended = timeout(Duration::from_secs(4), shell.run(words, "")).await.unwrap();
        assert_eq!(status(&ended), 69);
    }
}

/// A full server answers, but grants no lock.
#[tokio::test]
async fn a_command_that_waits_for_the_store_says_so() {
    let full = RedisSettings { arguments: vec!["--maxmemory".to_owned(), "1".to_owned()], ..RedisSettings::default() };
    let server = RedisServer::with(full);
    let shell = Shell::new(server.url());
    let mut waiters = ["run a", "once b --every 1d", "leader c"].map(|words| shell.start(words, "exit 0"));
    for waiter in &mut waiters {
        let mut said = BufReader::new(waiter.stderr.take().unwrap()).lines();
        while !said.next_line().await.unwrap().expect("it waits").contains("OOM") {}
    }
    let _: String = server.ask(&["CONFIG", "SET", "maxmemory", "0"]).await;
    for mut waiter in waiters {
        assert_eq!(waiter.wait().await.unwrap().code(), Some(0));
    }
    let _: String = server.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
    assert_eq!(status(&shell.run("run a --wait 1s", "").await), 69);
}

#[tokio::test]
async fn a_command_keeps_its_exit_status_if_the_store_is_dead() {
    let server = RedisServer::start();
    let shell = Shell::new(server.plain_url());
    let command =
        shell.start("run job", "echo in > in; while ! test -e go; do sleep 0.01; done; echo out > out; exit 3");
    let _in = shell.written("in").await;
    server.pause();
    std::fs::write(shell.folder.file("go"), "").unwrap();
    let _out = shell.written("out").await;
    let start = Instant::now();
    tokio::time::sleep(MOMENT * 10).await;
    signal(command.id().unwrap(), Signal::INT);
    let ended = command.wait_with_output().await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(8), "{:?}", start.elapsed());
    assert_eq!(status(&ended), 3);
    assert!(text(&ended.stderr).contains("may stay taken until its ttl expires"), "{ended:?}");
}

#[tokio::test]
async fn the_first_failure_says_how_long_the_retries_last() {
    let shell = Shell::new("redis://127.0.0.1:1".to_owned());
    for (words, limit) in [("run job", "for up to "), ("leader job", "until the store recovers")] {
        let said = until_said(&mut shell.start(words, ""), "cannot be reached").await;
        assert!(said.contains(&format!("; retrying {limit}")), "{said}");
    }
}

#[tokio::test]
async fn a_schedule_says_that_it_retries() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let mut schedule = shell.command("schedule job --cron");
    // A failed job records no tick, so the outage always hits the start of a run.
    let mut schedule = schedule.args(["* * * * * *", "-c", "echo >> ran; exit 1"]).spawn().unwrap();
    shell.written("ran").await;
    let _: String = server.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
    until_said(&mut schedule, "; retrying until the store recovers").await;
}

#[cfg(feature = "stress")]
mod long {
    use super::*;
    use crate::ended;

    #[tokio::test]
    async fn a_stopping_schedule_reports_its_tick_in_doubt_and_promises_no_retry() {
        let server = RedisServer::start();
        let shell = Shell::new(server.url());
        let script = "echo in > in; while ! test -e go; do sleep 0.01; done";
        let mut schedule = shell.start("schedule job --catch-up --cron @yearly --ttl 3s", script);
        shell.written("in").await;
        server.pause();
        std::fs::write(shell.folder.file("go"), "").unwrap();
        // This warning comes after the lease has expired.
        until_said(&mut schedule, "the store has not confirmed the tick").await;
        signal(schedule.id().unwrap(), Signal::TERM);
        let said = text(&ended(schedule).await.stderr);
        assert!(said.contains("its tick may not be recorded") && !said.contains("retrying"), "{said}");
    }

    #[tokio::test]
    async fn a_job_names_the_outage_that_delays_the_record_of_its_tick() {
        for words in ["schedule job --catch-up --cron @yearly", "once job --every 1d"] {
            let server = RedisServer::start();
            let shell = Shell::new(server.url());
            let mut command = shell.start(words, "echo in > in; while ! test -e go; do sleep 0.01; done");
            let _in = shell.written("in").await;
            let _: String = server.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
            std::fs::write(shell.folder.file("go"), "").unwrap();
            let said = until_said(&mut command, "the store has not confirmed the tick").await;
            assert!(said.contains("OOM"), "{said}");
        }
    }
}

/// Containers often run under a user ID that `/etc/passwd` lacks. The login fails before it needs a server.
#[cfg(feature = "postgres")]
#[tokio::test]
async fn a_user_without_a_name_is_no_outage() {
    use tasklock_tests::{servers::built, soon};

    let shell = Shell::new("postgres://127.0.0.1:1/shop".to_owned());
    let mut unshare = shell.program("unshare");
    unshare.env_remove("PGUSER").arg("--map-user=54321").arg(built("tasklock")).args(["run", "job", "--", "true"]);
    let ended = soon("the command ends", unshare.output()).await.unwrap();
    assert!(status(&ended) == 69 && text(&ended.stderr).contains("the address names no user"), "{ended:?}");
}
