//! `tasklock shards`. The shared scenarios run it on each store.

use std::collections::HashSet;

use rustix::process::Signal;
use tasklock_tests::{Shell, eventually, processes::signal, status, text};

use crate::{ended, gone};

/// Notes its start and each signal.
const WORK: &str = "echo $$ > pid$TASKLOCK_SHARD; trap 'echo $TASKLOCK_SHARD >> hup' HUP
                    trap 'sleep 0.3; echo $TASKLOCK_SHARD >> term; exit' TERM
                    echo $TASKLOCK_SHARD/$TASKLOCK_SHARDS $TASKLOCK_KEY >> started; while :; do sleep 0.1; done";

#[tokio::test]
async fn each_command_knows_its_shard_and_receives_each_signal_once() {
    let shell = Shell::of_files();
    let instance = shell.start("shards outbox --count 2", WORK);
    let mut started = shell.lines("started", 2).await;
    started.sort();
    assert_eq!(started, ["0/2 outbox:0", "1/2 outbox:1"]);
    signal(instance.id().unwrap(), Signal::HUP);
    shell.lines("hup", 2).await;
    signal(instance.id().unwrap(), Signal::TERM);
    assert_eq!(status(&ended(instance).await), 143);
    assert_eq!(["started", "hup", "term"].map(|file| shell.read(file).lines().count()), [2; 3]);
    assert_eq!(text(&shell.show("ls --json").await.stdout), "");
}

/// `tasklock` finds the processes of a command by its mark, so it would end two commands with one mark together.
#[tokio::test]
async fn each_command_has_a_mark_of_its_own() {
    let shell = Shell::of_files();
    let _instance = shell.start("shards outbox --count 8", "echo $TASKLOCK_MARKS >> marks; exec sleep 1000");
    assert_eq!(HashSet::<String>::from_iter(shell.lines("marks", 8).await).len(), 8);
}

#[tokio::test]
async fn a_command_whose_shard_moves_is_killed_after_the_grace_period() {
    let shell = Shell::of_files();
    let deaf = "trap '' TERM; echo $$ > pid$TASKLOCK_SHARD; exec sleep 1000";
    let _first = shell.start("shards outbox --count 2 --ttl 6 --grace 0.5", deaf);
    let (stays, moves) = (shell.written("pid0").await, shell.written("pid1").await);
    let script = format!("kill -0 {moves} || echo alone >> second; exec sleep 1000");
    let _second = shell.start("shards outbox --count 2 --ttl 6", &script);
    assert_eq!(shell.lines("second", 1).await, ["alone"]);
    assert!(tasklock_tests::servers::is_alive(&stays));
}

#[tokio::test]
async fn a_command_that_ends_or_loses_its_lock_begins_again_alone() {
    let shell = Shell::of_files();
    let _instance = shell.start("shards outbox --count 3 --ttl 6", WORK);
    shell.lines("started", 3).await;
    let (killed, broken) = (shell.written("pid0").await, shell.written("pid1").await);
    signal(killed.parse().unwrap(), Signal::KILL);
    shell.show("break outbox:1").await;
    gone(&broken).await;
    eventually("both begin again", async || shell.read("started").lines().count() == 5).await;
    assert_eq!(shell.read("started").matches("outbox:2").count(), 1);
}

#[tokio::test]
async fn a_wrong_count_and_a_missing_program_end_at_once() {
    let shell = Shell::of_files();
    let refused = shell.run("shards outbox --count 257", "true").await;
    assert!(status(&refused) == 64 && text(&refused.stderr).contains("--count 257: there are 1 to 256"), "{refused:?}");
    assert_eq!(status(&shell.show("shards outbox --count 2 -- /no/such/program").await), 127);
}
