//! The processes that a command has started, after a signal for the command or for `tasklock`.

use std::{
    fs,
    io::{PipeReader, Write as _},
    process::Stdio,
};

use rustix::{
    io::ioctl_fionbio,
    process::{Pid, Signal, kill_process_group},
};
use tasklock_tests::{
    eventually,
    processes::{Stray, signal},
    servers::{RedisServer, is_alive},
    soon,
};
use tokio::{process::Child, time::sleep};

use super::{MOMENT, Shell, children, ended, gone, json, status, text};

/// No test waits for the end of this grace period.
const PATIENT: &str = "--ttl 1h --grace 10min";
const STUBBORN: &str = "(trap '' TERM INT HUP; sh -c 'echo $PPID > child'; exec sleep 1000) & wait";

#[tokio::test]
async fn the_lock_outlasts_the_child_of_a_script() {
    let child = "trap 'echo term >> term' TERM; echo in > in; while ! test -e go; do sleep 0.01; done";
    let shell_dies = format!("({child}) & wait");
    let shell_exits = format!("trap 'exit 3' TERM HUP; {shell_dies}");
    for (script, which, code) in [
        (&shell_dies, Signal::TERM, 143),
        (&shell_dies, Signal::HUP, 129),
        (&shell_dies, Signal::USR1, 138),
        (&shell_exits, Signal::TERM, 3),
        (&shell_exits, Signal::HUP, 3),
    ] {
        let shell = Shell::of_files();
        let leader = shell.start(&format!("leader job {PATIENT}"), script);
        shell.written("in").await;
        signal(leader.id().unwrap(), which);
        shell.written("term").await;
        assert_eq!(status(&shell.run("run job --wait 200ms", "").await), 75, "{which:?} for {script}");
        fs::write(shell.folder.file("go"), "").unwrap();
        assert_eq!((status(&ended(leader).await), shell.read("term").as_str()), (code, "term\n"));
    }
}

#[tokio::test]
async fn a_child_is_killed_after_the_grace_period() {
    for which in [Signal::TERM, Signal::INT] {
        let shell = Shell::of_files();
        let command = shell.start("run job --grace 0.2", STUBBORN);
        let child = shell.written("child").await;
        signal(command.id().unwrap(), which);
        assert!(!ended(command).await.status.success() && !is_alive(&child));
    }
}

#[tokio::test]
async fn only_a_command_that_ends_by_itself_leaves_a_daemon() {
    let shell = Shell::of_files();
    for (end, code, leaves) in
        [("exit 0", 0, true), ("exit 3", 3, true), ("kill -PIPE $$", 141, true), ("kill -9 $$", 137, false)]
    {
        let ended = shell.run("run job", &format!("sleep 1000 > /dev/null 2>&1 & echo $!; {end}")).await;
        let daemon = text(&ended.stdout);
        sleep(MOMENT).await;
        assert_eq!((status(&ended), is_alive(daemon.trim())), (code, leaves), "{end}");
        let _daemon = leaves.then(|| Stray(daemon.trim().parse().unwrap()));
    }
}

/// One child has a session of its own and no environment, and one runs under a second lock. The parents of both have ended. A process
/// of another lock has the same token.
#[tokio::test]
async fn all_children_die_with_tasklock_and_no_other_process() {
    let script = format!(
        "env -i setsid --fork sh -c 'echo $$ > one; exec sleep 1000'; \
         {} run inner -- setsid --fork sh -c 'echo $$ > two; exec sleep 1000'; \
         echo $TASKLOCK_TOKEN > token; exec sleep 1000",
        env!("CARGO_BIN_EXE_tasklock")
    );
    for kills_group in [false, true] {
        let shell = Shell::of_files();
        let command = shell.start("run job --on-lost keep", &script);
        let token = shell.written("token").await;
        let mut other = shell.program("sleep").arg("1000").env("TASKLOCK_TOKEN", token).spawn().unwrap();
        let mut all = vec![shell.written("one").await, shell.written("two").await];
        let id = command.id().unwrap();
        all.extend(children(id).into_iter().map(|(child, _)| child));
        if kills_group {
            kill_process_group(Pid::from_raw(id.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
        } else {
            signal(id, Signal::KILL);
        }
        for process in all {
            gone(&process).await;
        }
        assert!(other.try_wait().unwrap().is_none());
    }
}

#[tokio::test]
async fn term_ends_a_stopped_command() {
    let shell = Shell::of_files();
    let command = shell.start("run job", "trap 'exit 3' TERM; echo $$ > in; kill -STOP $$; sleep 1000");
    let state = format!("/proc/{}/stat", shell.written("in").await);
    eventually("it is stopped", async || fs::read_to_string(&state).unwrap().contains(") T ")).await;
    signal(command.id().unwrap(), Signal::TERM);
    assert_eq!(status(&ended(command).await), 3);
}

/// Linux cuts the name of a process after 15 bytes, here in the middle of a character.
#[tokio::test]
async fn term_reaches_a_program_with_any_name() {
    let shell = Shell::of_files();
    std::os::unix::fs::symlink("/bin/sh", shell.folder.file("sicherung-tagsüber")).unwrap();
    let command =
        shell.start("run job", "exec ./sicherung-tagsüber -c 'echo in > in; while :; do kill -STOP $$; done'");
    shell.written("in").await;
    signal(command.id().unwrap(), Signal::TERM);
    assert_eq!(status(&ended(command).await), 143);
}

async fn watcher_of(command: &Child) -> String {
    let find = || children(command.id().unwrap()).into_iter().find(|(id, name)| name == "lock-watcher" && is_alive(id));
    eventually("a watcher runs", async || find().is_some()).await;
    find().unwrap().0
}

#[tokio::test]
async fn a_killed_watcher_is_replaced() {
    let shell = Shell::of_files();
    let mut command = shell.start("run job", STUBBORN);
    let (child, first) = (shell.written("child").await, watcher_of(&command).await);
    signal(first.parse().unwrap(), Signal::KILL);
    gone(&first).await;
    watcher_of(&command).await;
    assert!(is_alive(&child));
    command.kill().await.unwrap();
    gone(&child).await;
}

#[tokio::test]
async fn a_command_does_not_run_without_a_watcher() {
    let shell = Shell::of_files();
    let command = shell.start("run job", STUBBORN);
    let child = shell.written("child").await;
    for _ in 0..=10 {
        let watcher = watcher_of(&command).await;
        signal(watcher.parse().unwrap(), Signal::KILL);
        gone(&watcher).await;
    }
    let ended = ended(command).await;
    assert!(status(&ended) == 1 && text(&ended.stderr).contains("its watcher fails"), "{ended:?}");
    gone(&child).await;
}

/// In both cases, the command exits with 0 while `tasklock` is stopped for longer than the ttl.
#[tokio::test]
async fn a_job_that_the_watcher_has_ended_is_not_done() {
    let server = RedisServer::start();
    let runs = async |job: &str, ends_by_itself: bool| {
        let shell = Shell::new(server.url());
        let script = "echo >> runs; test -e in && exit; trap 'exit 0' TERM; echo $$ > in; while ! test -e go; do sleep 0.01; done";
        let once = shell.start(&format!("once {job} --every 1w --ttl 6"), script);
        let command = shell.written("in").await;
        signal(once.id().unwrap(), Signal::STOP);
        if ends_by_itself {
            fs::write(shell.folder.file("go"), "").unwrap();
        }
        gone(&command).await;
        assert_eq!(status(&shell.run(&format!("run {job}"), "").await), 0);
        signal(once.id().unwrap(), Signal::CONT);
        let ended = ended(once).await;
        assert!(status(&ended) == 0 && !text(&ended.stderr).contains("cannot end"), "{ended:?}");
        assert!(!json(&shell, &format!("jobs {job} --json")).await["last_run"].is_null());
        shell.read("runs").len()
    };
    assert_eq!(tokio::join!(runs("ended", false), runs("finished", true)), (2, 1));
}

/// A pipe that is full, and its end that nobody reads.
fn full_pipe() -> (Stdio, PipeReader) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[0; 4096]).is_ok() {}
    ioctl_fionbio(&writer, false).unwrap();
    (writer.into(), reader)
}

#[tokio::test]
async fn a_full_log_delays_nothing() {
    let shell = Shell::of_files();
    for (flags, sends, code) in [("--max-hold 1", None, 124), ("--verbose", Some(Signal::TERM), 143)] {
        let (log, _unread) = full_pipe();
        let mut command =
            shell.guarding(&format!("run job --grace 0.1 {flags}"), STUBBORN).stderr(log).spawn().unwrap();
        if let Some(which) = sends {
            shell.written("child").await;
            signal(command.id().unwrap(), which);
        }
        assert_eq!(soon("the exit", command.wait()).await.unwrap().code(), Some(code));
        assert!(!is_alive(shell.read("child").trim()) || shell.read("child").is_empty());
        _ = fs::remove_file(shell.folder.file("child"));
    }
}

#[tokio::test]
async fn a_full_log_stops_neither_renewals_nor_the_end_after_a_loss() {
    let (server, (log, _unread)) = (RedisServer::start(), full_pipe());
    let shell = Shell::new(server.url());
    let mut command = shell.guarding("run job --verbose --ttl 5 --grace 0.5", STUBBORN).stderr(log).spawn().unwrap();
    let child = shell.written("child").await;
    assert_eq!(status(&shell.run("run job --wait 6", "").await), 75);
    server.pause();
    assert_eq!(soon("the exit", command.wait()).await.unwrap().code(), Some(79));
    assert!(!is_alive(&child));
}

#[tokio::test]
async fn the_command_inherits_the_descriptors_of_tasklock_and_no_others() {
    let shell = Shell::of_files();
    let list = "ls /proc/self/fd 7> /dev/null";
    let script = format!("{list} > direct; {} run inner -- {list} > guarded", env!("CARGO_BIN_EXE_tasklock"));
    assert_eq!(status(&shell.run("run job", &script).await), 0);
    assert!(shell.read("direct").contains('7') && shell.read("direct") == shell.read("guarded"));
}
