//! The processes that a command has started, after a signal for the command or for `tasklock`.

use std::{
    fs,
    io::{PipeReader, Write as _},
    process::Stdio,
};

use rustix::{io::ioctl_fionbio, process::Signal};
use tasklock_tests::{
    eventually,
    processes::{Stray, signal},
    servers::{RedisServer, is_alive},
    soon,
};
use tokio::time::sleep;

use super::{MOMENT, STUBBORN, Shell, TASKLOCK, as_other_user, children, ended, gone, kill_group, status, text};

/// No test waits for the end of this grace period.
const PATIENT: &str = "--ttl 1h --grace 10min";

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
        let ended = ended(command).await;
        assert!(!ended.status.success() && !is_alive(&child));
        let line = format!("sent KILL to process {child} (sleep) of \"job\", because the --grace period is over");
        assert!(text(&ended.stderr).contains(&line), "{ended:?}");
    }
}

/// The store renews the lock while the server stops.
#[tokio::test]
async fn a_clean_stop_may_take_longer_than_the_ttl() {
    let shell = Shell::of_files();
    let server = "(trap 'sleep 3.5; echo clean > stopped; exit' TERM; echo > in; while :; do sleep 0.1; done); true";
    let leader = shell.start("leader job --ttl 3 --grace 60", server);
    shell.written("in").await;
    signal(leader.id().unwrap(), Signal::TERM);
    assert_eq!(text(&shell.run("run job", "cat stopped").await.stdout), "clean\n");
    assert_eq!(status(&ended(leader).await), 143);
}

#[tokio::test]
async fn a_job_of_another_user_ends_with_its_lock() {
    let server = RedisServer::start();
    for is_killed in [true, false] {
        let shell = Shell::new(server.url());
        let script = format!("exec {} 'echo $$; exec sleep 1000' > job", as_other_user());
        let command = shell.start(&format!("run {is_killed} --on-lost kill"), &script);
        let job = shell.written("job").await;
        if is_killed {
            signal(command.id().unwrap(), Signal::KILL);
        } else {
            assert_eq!(status(&shell.show("break false").await), 0);
        }
        let said = text(&ended(command).await.stderr);
        let cause = if is_killed { "because tasklock has died" } else { "because the lock cannot be kept" };
        assert!(!is_alive(&job) && said.contains(&job) && said.contains(cause), "{said}");
    }
}

/// A program that its user cannot read may not dump its core, so `hidepid` hides it. One of its children has a session
/// of its own.
#[tokio::test]
async fn processes_that_proc_hides_end_with_their_lock() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let hidden = "exec 9> inside; flock 9; setsid ./hidden -c 'echo $$ > in; while :; do sleep 1; done' & wait";
    fs::write(shell.folder.file("script"), hidden).unwrap();
    let script = format!(
        "{TASKLOCK} run job --on-lost kill -- ./hidden script & \
         until test -s in; do sleep 0.01; done; test -e /proc/$(cat in) && echo visible; \
         {TASKLOCK} break job; wait $!; echo $?; flock --nonblock inside echo alone"
    );
    let setup = "cp /bin/sh hidden; chmod 111 hidden; mount -t proc -o hidepid=ptraceable proc /proc; \
                 exec setpriv --bounding-set -all --inh-caps -all sh -c \"$0\"";
    let mut unshare = shell.program("unshare");
    unshare.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    unshare.args(["--pid", "--fork", "--mount", "--kill-child", "sh", "-ec", setup, &script]);
    let ended = soon("the script ends", unshare.output()).await.unwrap();
    assert_eq!(text(&ended.stdout), "job is broken\n79\nalone\n", "{ended:?}");
    assert!(!text(&ended.stderr).contains("another user"), "{ended:?}");
}

#[tokio::test]
async fn only_a_command_that_ends_by_itself_leaves_a_daemon() {
    let shell = Shell::of_files();
    for (end, code, leaves) in
        [("exit 0", 0, true), ("exit 3", 3, true), ("kill -PIPE $$", 141, true), ("kill -9 $$", 137, false)]
    {
        let ended = shell.run("run job -o", &format!("sleep 1000 > /dev/null 2>&1 & echo $!; {end}")).await;
        let daemon = text(&ended.stdout);
        sleep(MOMENT).await;
        assert_eq!((status(&ended), is_alive(daemon.trim())), (code, leaves), "{end}");
        let _daemon = leaves.then(|| Stray(daemon.trim().parse().unwrap()));
    }
}

/// One child has a session of its own and no environment, and one runs under a second lock. The parents of both have
/// ended. A process of another lock has the same token.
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
            kill_group(&command);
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
async fn a_fatal_signal_is_named_unless_it_is_expected() {
    let shell = Shell::of_files();
    for (flags, script, code, named) in [
        ("", "kill -SEGV $$", 139, Some("SEGV")),
        ("", "kill -KILL $$", 137, Some("KILL")),
        ("", "kill -TERM $$", 143, Some("TERM")),
        ("", "kill -40 $$", 168, Some("40")),
        ("", "trap 'kill -ABRT $$' TERM; kill -TERM $PPID; while :; do :; done", 134, Some("ABRT")),
        ("", "kill -PIPE $$", 141, None),
        ("", "exit 139", 139, None),
        ("", "kill -TERM $PPID; exec sleep 1000", 143, None),
        ("", "kill -USR1 $PPID; exec sleep 1000", 138, None),
        (" --max-hold 0.1", "exec sleep 1000", 124, None),
    ] {
        let ended = shell.run(&format!("run job{flags}"), &format!("ulimit -c 0; {script}")).await;
        let said = text(&ended.stderr);
        let line = said.lines().find(|line| line.contains("the command for \"job\" was killed by signal"));
        assert_eq!((status(&ended), line.is_some()), (code, named.is_some()), "{script}: {said}");
        assert!(line.zip(named).is_none_or(|(line, name)| line.contains(name)), "{said}");
    }
    assert_eq!(text(&shell.run("run job", "kill -INT $$").await.stderr), "");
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
    let server = RedisServer::start();
    let (log, _unread) = full_pipe();
    let shell = Shell::new(server.plain_url());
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
