//! `tasklock shards`. The shared scenarios run it on each store.

use std::{collections::HashSet, fs::File, process::Stdio};

use rustix::process::Signal;
use tasklock_tests::{Shell, eventually, processes::signal, status, text};

use crate::{TASKLOCK, ended, gone};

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

/// Without a watcher, `tasklock` finds the processes of a command by its mark, so it would end two commands with one
/// mark together.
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
    let stays = shell.written("pid0").await;
    let moves = shell.written("pid1").await;
    let script = format!("kill -0 {moves} || echo alone >> second; exec sleep 1000");
    let _second = shell.start("shards outbox --count 2 --ttl 3", &script);
    assert_eq!(shell.lines("second", 1).await, ["alone"]);
    assert!(tasklock_tests::servers::is_alive(&stays));
}

#[tokio::test]
async fn a_command_that_ends_or_loses_its_lock_begins_again_alone() {
    let shell = Shell::of_files();
    let _instance = shell.start("shards outbox --count 3 --ttl 6", WORK);
    shell.lines("started", 3).await;
    let killed = shell.written("pid0").await;
    let broken = shell.written("pid1").await;
    signal(killed.parse().unwrap(), Signal::KILL);
    shell.show("break outbox:1").await;
    gone(&broken).await;
    eventually("both begin again", async || shell.read("started").lines().count() == 5).await;
    assert_eq!(shell.read("started").matches("outbox:2").count(), 1);
}

#[tokio::test]
async fn only_a_failed_command_loses_its_descendants_before_the_restart() {
    let shell = Shell::of_files();
    let script = "for pid in $(cat pids$TASKLOCK_SHARD); do kill -0 $pid && echo $TASKLOCK_SHARD >> left; done
                  sleep 10 >&- 2>&- & echo $! >> pids$TASKLOCK_SHARD; exit $TASKLOCK_SHARD";
    let instance = shell.start("shards outbox --count 2", script);
    shell.lines("pids0", 2).await;
    shell.lines("pids1", 2).await;
    signal(instance.id().unwrap(), Signal::TERM);
    let log = text(&ended(instance).await.stderr);
    assert_eq!(HashSet::from_iter(shell.read("left").lines()), HashSet::from(["0"]));
    let failure = r#"shard 1 has failed; restarting it in 2s: the command for "outbox:1" exited with status 1"#;
    assert!(log.contains(failure) && !log.contains("shard 0"), "{log}");
}

#[tokio::test]
async fn an_instance_with_another_count_says_why_it_waits() {
    let shell = Shell::of_files();
    let old = shell.start("shards outbox --count 2 --ttl 6", "echo >> old; exec sleep 1000");
    shell.lines("old", 2).await;
    let mut new = shell.guarding("shards outbox --count 3 --ttl 6", "echo >> new; exec sleep 1000");
    let _new = new.stderr(File::create(shell.folder.file("log")).unwrap()).spawn().unwrap();
    let reason = format!("its count is 3, but process {} on ", old.id().unwrap());
    assert!(shell.written("log").await.contains(&reason), "{}", shell.read("log"));
    assert_eq!(shell.read("new"), "");
    signal(old.id().unwrap(), Signal::TERM);
    shell.lines("new", 3).await;
}

#[tokio::test]
async fn a_wrong_count_and_a_missing_program_end_at_once() {
    let shell = Shell::of_files();
    let refused = shell.run("shards outbox --count 257", "true").await;
    assert!(
        status(&refused) == 64 && text(&refused.stderr).contains("--count 257: must be between 1 and 256"),
        "{refused:?}"
    );
    assert_eq!(status(&shell.show("shards outbox --count 2 -- /no/such/program").await), 127);
}

#[tokio::test]
async fn tasklock_raises_only_its_own_limit_of_open_files() {
    let shell = Shell::of_files();
    let script =
        format!("ulimit -Sn 40; exec {TASKLOCK} shards outbox --count 20 -c 'ulimit -Sn >> limits; exec sleep 1000'");
    let _instance = shell.program("sh").args(["-c", &script]).env("SHELL", "sh").stderr(Stdio::null()).spawn().unwrap();
    assert_eq!(shell.lines("limits", 20).await, ["40"; 20]);
}

#[cfg(feature = "stress")]
mod load {
    use tasklock_tests::servers::RedisServer;
    use tokio::process::Child;

    use super::*;
    use crate::Idle;

    /// The kernel's own lock shows two programs of one shard.
    const ENTER: &str = "exec 9>> shard$TASKLOCK_SHARD; flock --nonblock 9 || echo $TASKLOCK_SHARD >> twice";

    fn start(shell: &Shell, name: &str, flags: &str, first: &str) -> Child {
        let script = format!("{first}; {ENTER}; echo $TASKLOCK_SHARD >> {name}; exec sleep 1000");
        let log = File::options().append(true).create(true).open(shell.folder.file("log")).unwrap();
        shell.guarding(&format!("shards outbox {flags}"), &script).stderr(log).spawn().unwrap()
    }

    #[tokio::test]
    async fn many_shards_move_on_a_large_host_without_an_overlap_or_a_loss() {
        let server = RedisServer::start();
        let shell = Shell::new(server.url());
        let _idle = Idle::start(&shell, 3000).await;
        let first = start(&shell, "a", "--count 256", ":");
        shell.lines("a", 256).await;
        let others = ["b", "c", "d"].map(|name| start(&shell, name, "--count 256", ":"));
        for name in ["b", "c", "d"] {
            shell.lines(name, 64).await;
        }
        assert_eq!([shell.read("twice"), shell.read("log")], [""; 2]);
        for instance in others.into_iter().chain([first]) {
            signal(instance.id().unwrap(), Signal::TERM);
            assert_eq!(status(&ended(instance).await), 143);
        }
        assert_eq!([shell.read("twice"), shell.read("log")], [""; 2]);
    }

    #[tokio::test]
    async fn the_programs_of_a_stopped_instance_are_killed_before_their_shards_move() {
        let server = RedisServer::start();
        let shell = Shell::new(server.url());
        let _idle = Idle::start(&shell, 3000).await;
        let stopped = start(&shell, "a", "--count 64 --ttl 6s", "trap '' TERM");
        shell.lines("a", 64).await;
        signal(stopped.id().unwrap(), Signal::STOP);
        // These commands get their locks at the moment at which the leases expire.
        let waiters = (0..64)
            .step_by(8)
            .map(|shard| shell.start(&format!("run outbox:{shard}"), &format!("TASKLOCK_SHARD={shard}; {ENTER}")));
        for waiter in waiters.collect::<Vec<_>>() {
            assert_eq!(status(&ended(waiter).await), 0);
        }
        let _next = start(&shell, "b", "--count 64 --ttl 6s", ":");
        shell.lines("b", 64).await;
        assert_eq!(shell.read("twice"), "");
        assert_eq!(shell.read("log").matches("sent KILL to").count(), 64);
    }
}
