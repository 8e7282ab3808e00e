//! The example `quickstart` and the command `tasklock`, with only the address changed.

use std::{process::Output, time::Duration};

use rustix::process::Signal;
use serde_json::Value;
use tasklock::record::RecordStore as _;
use tasklock_tests::{processes::signal, soon};
use tokio::{
    process::{Child, Command},
    time::sleep,
};

use super::processes::until_waiting;
use crate::{Scene, Server, status, text};

/// The exit status of a command that finds the lock held.
const HELD: i32 = 75;
/// Appends the fencing token to the file `tokens`, and keeps running.
const HOLD: &str = "echo $TASKLOCK_TOKEN >> tokens; exec sleep 1000";

/// The example prints what it prints with `memory:`.
pub async fn quickstart_shows_all_steps<S: Server>() {
    let scene = Scene::<S>::shared().await;
    let output = soon("quickstart ends", scene.quickstart().output()).await.unwrap();
    let shown = text(&output.stdout);
    assert!(output.status.success() && !shown.contains("unexpected"), "{shown}\n{}", text(&output.stderr));
    for line in [
        &format!("Store of the locks: {}. Fencing tokens: Strong.", S::Store::NAME),
        "task 1 is done with acme",
        "held by records_quickstart@",
        "operator has broken the lock for acme",
        "import stops",
        "database accepts the write of task 5",
        "database rejects the late write of the import",
        "Done. Locks still held: 0.",
    ] {
        assert!(shown.contains(line), "{line:?} is not in\n{shown}");
    }
}

/// While one command runs, a second fails with `--try`, and a third waits. `who` and `ls` show the holder.
pub async fn run_excludes_other_commands<S: Server>() {
    let scene = Scene::<S>::shared().await;
    let first = guarding(&scene, "run backup --name first", HOLD).spawn().unwrap();
    scene.lines("tokens", 1).await;
    let refused = finished(guarding(&scene, "run backup --try", "echo ran")).await;
    assert_eq!((status(&refused), text(&refused.stdout).as_str()), (HELD, ""), "{refused:?}");
    for words in ["who backup", "ls"] {
        let shown = scene.show(words).await;
        assert!(status(&shown) == 0 && text(&shown.stdout).contains("first"), "{shown:?}");
    }
    let mut third = guarding(&scene, "run backup", "echo $TASKLOCK_TOKEN >> tokens; exit 3").spawn().unwrap();
    until_waiting(&scene.locker().await, "backup", 1).await;
    terminate(first).await;
    assert_eq!(soon("the third command ends", third.wait()).await.unwrap().code(), Some(3));
    assert_rising(&scene.lines("tokens", 2).await);
}

/// Each `run --try` is a new process, which has never seen the dead holder.
pub async fn run_try_replaces_a_crashed_command<S: Server>() {
    let scene = Scene::<S>::shared().await;
    let mut crashed = guarding(&scene, "run backup --ttl 3", HOLD).spawn().unwrap();
    scene.lines("tokens", 1).await;
    crashed.kill().await.unwrap();
    let replaced = async {
        loop {
            sleep(Duration::from_millis(500)).await;
            let tried = finished(guarding(&scene, "run backup --try", "echo $TASKLOCK_TOKEN >> tokens")).await;
            if status(&tried) != HELD {
                break tried;
            }
        }
    };
    let tried = soon("`run --try` gets the lock", replaced).await;
    assert_eq!(status(&tried), 0, "{tried:?}");
    assert_rising(&scene.lines("tokens", 2).await);
}

/// Two processes share a job that is due each second.
pub async fn schedule_runs_each_tick_once<S: Server>() {
    let scene = Scene::<S>::shared().await;
    let processes = [(); 2].map(|()| {
        let mut command = scene.command("schedule report");
        command.args(["--cron", "* * * * * *", "--", "sh", "-c", "echo $TASKLOCK_TICK >> ticks"]).spawn().unwrap()
    });
    let mut ticks = scene.lines("ticks", 4).await;
    for process in processes {
        terminate(process).await;
    }
    ticks.sort();
    assert!(ticks.is_sorted_by(|a, b| a < b), "a tick ran twice: {ticks:?}");
    let jobs = scene.show("jobs").await;
    assert!(text(&jobs.stdout).contains("report"), "{jobs:?}");
}

/// The standby starts its command only after the leader has ended.
pub async fn leader_passes_to_the_standby<S: Server>() {
    let scene = Scene::<S>::shared().await;
    let leader = guarding(&scene, "leader scheduler", HOLD).spawn().unwrap();
    scene.lines("tokens", 1).await;
    let standby = guarding(&scene, "leader scheduler", HOLD).spawn().unwrap();
    until_waiting(&scene.locker().await, "scheduler", 1).await;
    assert_eq!(scene.lines("tokens", 1).await.len(), 1, "two leaders");
    terminate(leader).await;
    assert_rising(&scene.lines("tokens", 2).await);
    terminate(standby).await;
}

/// The other checks measure times, or depend on the settings of the server.
pub async fn doctor_finds_that_locks_work<S: Server>() {
    let output = Scene::<S>::shared().await.show("doctor --json").await;
    let findings: Vec<Value> = text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for check in ["store", "list", "lock"] {
        let is_good = |finding: &Value| finding["check"] == check && finding["advice"].is_null();
        assert!(findings.iter().any(is_good), "{check}: {output:?}");
    }
}

fn guarding<S: Server>(scene: &Scene<'_, S>, words: &str, script: &str) -> Command {
    let mut command = scene.command(words);
    command.args(["--", "sh", "-c", script]);
    command
}

async fn finished(mut command: Command) -> Output {
    soon("the command ends", command.output()).await.unwrap()
}

async fn terminate(mut command: Child) {
    signal(command.id().expect("a running command"), Signal::TERM);
    soon("the command ends", command.wait()).await.unwrap();
}

fn assert_rising(lines: &[String]) {
    let tokens: Vec<u64> = lines.iter().map(|line| line.parse().expect("a token")).collect();
    assert!(tokens.is_sorted_by(|a, b| a < b), "the fencing tokens do not rise: {tokens:?}");
}
