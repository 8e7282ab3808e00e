//! Processes that refuse the signals of `tasklock`, because they belong to another user, as after `sudo -u`.

use std::fs;

use rustix::process::{Signal, geteuid};
use tasklock_tests::{
    eventually,
    processes::{Stray, signal},
    servers::{RedisServer, is_alive},
};
use tokio::process::Child;

use super::{Shell, TASKLOCK, ended, status, terminal::typed_to, text, until_said};

/// Runs the program that follows as another user.
const SUDO: &str = "setpriv --reuid 1";
const KEEPS: &str = "keeping \"job\" locked while waiting for another user's";
/// Prints its ID, and keeps no pipe of the test open.
const SLEEPS: &str = "sh -c 'echo $$; exec sleep 1000 > /dev/null 2>&1'";

/// The program that follows may change its user, but not signal another one. A plain user needs subordinate IDs in
/// `/etc/subuid` for that.
fn without_kill() -> String {
    let as_root = if geteuid().is_root() { "" } else { "unshare --map-root-user --map-auto " };
    format!("{as_root}setpriv --bounding-set=-kill --inh-caps=-kill")
}

/// The outer command only ends this one together with the test.
fn start(shell: &Shell, words: &str, script: &str) -> Child {
    let mut command = shell.command("run outer -o --");
    // If a signal ended its own child, the outer command would end all processes, including those of the other user.
    command.args(["sh", "-c", r#""$@"; exit $?"#, "sh"]);
    command.args(without_kill().split(' ')).arg(TASKLOCK);
    command.args(words.split(' ')).args(["--", "sh", "-c", script]).spawn().unwrap()
}

async fn stray(shell: &Shell) -> Stray {
    Stray(shell.written("other").await.parse().unwrap())
}

fn parent_of(id: &str) -> u32 {
    let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap().trim().parse().unwrap()
}

/// Starts a step of another user, and ends the command with TERM. Returns once the grace period is over.
async fn outliving(shell: &Shell, words: &str, start_other: &str) -> (Child, Stray) {
    let script = format!("{start_other} > other & echo $PPID > watcher; echo $$ >> command; exec sleep 1000");
    let mut command = start(shell, &format!("{words} --grace 0.2"), &script);
    let other = stray(shell).await;
    signal(shell.written("command").await.parse().unwrap(), Signal::TERM);
    let said = until_said(&mut command, KEEPS).await;
    assert!(said.contains(&format!("{KEEPS} process {} (", other.0)), "{said}");
    assert!(!said.lines().any(|line| line.contains(": sent ") && line.contains(&format!(" {} (", other.0))), "{said}");
    (command, other)
}

/// Asserts that `tasklock` ends with this status, names the process, and leaves it running.
async fn assert_leaves(command: Child, other: &Stray, code: i32) {
    let ended = ended(command).await;
    let leaves = format!("leaving process {} (sleep) of \"job\" running without the lock", other.0);
    assert!(status(&ended) == code && text(&ended.stderr).contains(&leaves), "{ended:?}");
    assert!(is_alive(&other.0.to_string()));
}

/// The last process has a child of our own user, which it never reaps.
#[tokio::test]
async fn the_lock_outlasts_the_process_of_another_user() {
    let outlasts = async |start_other: String| {
        let shell = Shell::of_files();
        let (command, other) = outliving(&shell, "run job", &start_other).await;
        assert_eq!(status(&shell.run("run job --wait 0.6", "").await), 75);
        drop(other);
        let ended = ended(command).await;
        let said = text(&ended.stderr);
        assert!(status(&ended) == 143 && !said.contains("another user") && !said.contains("leaving"), "{ended:?}");
        assert_eq!(status(&shell.run("run job --try", "").await), 0);
    };
    tokio::join!(
        outlasts(format!("{SUDO} setsid --fork {SLEEPS}")),
        outlasts(format!("{SUDO} {SLEEPS}")),
        outlasts(format!("(sleep 1000 & exec {SUDO} {SLEEPS})")),
    );
}

#[tokio::test]
async fn no_retry_starts_while_it_remains() {
    let shell = Shell::of_files();
    let (_command, other) = outliving(&shell, "once job --every 1w --retries 1", &format!("{SUDO} {SLEEPS}")).await;
    // The first retry would be due after 1 s.
    assert_eq!(status(&shell.run("run job --wait 1.2", "").await), 75);
    assert_eq!(shell.read("command").lines().count(), 1);
    fs::remove_file(shell.folder.file("other")).unwrap();
    drop(other);
    shell.lines("command", 2).await;
    drop(stray(&shell).await);
}

#[tokio::test]
async fn a_further_signal_ends_the_wait() {
    let ends = async |further| {
        let shell = Shell::of_files();
        let (command, other) = outliving(&shell, "run job", &format!("{SUDO} {SLEEPS}")).await;
        // The watcher passes it to `tasklock`.
        signal(shell.written("watcher").await.parse().unwrap(), further);
        assert_leaves(command, &other, 143).await;
    };
    tokio::join!(ends(Signal::TERM), ends(Signal::INT));
}

#[tokio::test]
async fn a_signal_within_the_grace_period_does_not_end_the_wait() {
    let shell = Shell::of_files();
    let script = format!("{SUDO} {SLEEPS} > other & echo $PPID > watcher; wait");
    let mut command = start(&shell, "run job --grace 2", &script);
    let other = stray(&shell).await;
    let watcher = shell.written("watcher").await.parse().unwrap();
    signal(watcher, Signal::TERM);
    signal(watcher, Signal::INT);
    until_said(&mut command, KEEPS).await;
    drop(other);
    assert!(!text(&ended(command).await.stderr).contains("leaving"));
}

#[tokio::test]
async fn a_lost_lock_ends_the_wait() {
    let ends = async |words| {
        let server = RedisServer::start();
        let shell = Shell::new(server.url());
        let (command, other) = outliving(&shell, words, &format!("{SUDO} {SLEEPS}")).await;
        assert_eq!(status(&shell.show("break job").await), 0);
        assert_leaves(command, &other, 143).await;
    };
    tokio::join!(ends("run job"), ends("run job --on-lost keep"));
}

/// In the first case, a signal has ended the command before the limit.
#[tokio::test]
async fn the_maximum_hold_ends_the_wait() {
    let ends = async |end_of_script, code| {
        let shell = Shell::of_files();
        let script = format!("{SUDO} {SLEEPS} > other & until test -s other; do sleep 0.01; done; {end_of_script}");
        let command = start(&shell, "run job --max-hold 3 --grace 0.2", &script);
        assert_leaves(command, &stray(&shell).await, code).await;
    };
    tokio::join!(ends("kill $$", 143), ends("wait", 124));
}

#[tokio::test]
async fn the_death_of_tasklock_ends_the_wait() {
    let shell = Shell::of_files();
    let (command, other) = outliving(&shell, "run job", &format!("{SUDO} {SLEEPS}")).await;
    signal(parent_of(&shell.written("watcher").await), Signal::KILL);
    assert_leaves(command, &other, 137).await;
}

#[tokio::test]
async fn a_stopped_tasklock_claims_no_lock_that_it_has_lost() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script = format!("{SUDO} {SLEEPS} > other & echo $PPID > watcher; wait");
    let mut command = start(&shell, "run job --ttl 1.5", &script);
    let other = stray(&shell).await;
    let tasklock = parent_of(&shell.written("watcher").await);
    signal(tasklock, Signal::STOP);
    assert_eq!(status(&shell.run("run job", "sleep 1").await), 0);
    signal(tasklock, Signal::CONT);
    let said = until_said(&mut command, &format!("leaving process {} (", other.0)).await;
    assert!(!said.contains(KEEPS), "{said}");
}

/// `sudo` makes the terminal raw, and cannot undo that after KILL.
#[tokio::test]
async fn the_keyboard_works_during_the_wait() {
    let shell = Shell::of_files();
    let script = format!(
        "stty raw; env --default-signal {SUDO} {SLEEPS} > other & until test -s other; do sleep 0.01; done; kill $$"
    );
    fs::write(shell.folder.file("script"), script).unwrap();
    let command = format!("exec {} {TASKLOCK} run job --grace 0.1 sh script 2> said", without_kill());
    let waits = async {
        eventually("the wait begins", async || shell.read("said").contains(KEEPS)).await;
        fs::write(shell.folder.file("waits"), "\n").unwrap();
    };
    let (code, ()) = tokio::join!(typed_to(&shell, &command, &[("waits", "\x03")]), waits);
    assert_eq!(code, 143);
}

#[tokio::test]
async fn a_daemon_of_another_user_survives_a_normal_exit() {
    let shell = Shell::of_files();
    let command =
        start(&shell, "run job", &format!("{SUDO} setsid {SLEEPS} > other & until test -s other; do sleep 0.01; done"));
    let other = stray(&shell).await;
    let ended = ended(command).await;
    assert!(status(&ended) == 0 && ended.stderr.is_empty() && is_alive(&other.0.to_string()), "{ended:?}");
}

#[tokio::test]
async fn the_lock_is_held_during_the_grace_period() {
    let shell = Shell::of_files();
    let script = format!("{SUDO} {SLEEPS} > other & until test -e go; do sleep 0.01; done; kill -KILL $$");
    let command = start(&shell, "run job --grace 1h", &script);
    let other = stray(&shell).await;
    fs::write(shell.folder.file("go"), "").unwrap();
    assert_eq!(status(&shell.run("run job --wait 0.5", "").await), 75);
    drop(other);
    assert_eq!(status(&ended(command).await), 137);
}

#[tokio::test]
async fn the_wait_for_the_command_itself_has_no_limit() {
    let shell = Shell::of_files();
    let command = start(&shell, "run job --max-hold 2 --grace 0.1", &format!("exec {SUDO} {SLEEPS} > other"));
    let other = stray(&shell).await;
    assert_eq!(status(&shell.run("run job --wait 3.5", "").await), 75);
    drop(other);
    assert_eq!(status(&ended(command).await), 124);
}

#[tokio::test]
async fn the_wait_also_ends_without_a_watcher() {
    let shell = Shell::of_files();
    let command =
        start(&shell, "run job --grace 0.2", &format!("{SUDO} {SLEEPS} > other & echo $PPID > watcher; wait"));
    let other = stray(&shell).await;
    signal(shell.written("watcher").await.parse().unwrap(), Signal::KILL);
    let ended = ended(command).await;
    assert!(
        status(&ended) == 79 && text(&ended.stderr).contains(&format!("leaving process {} (", other.0)),
        "{ended:?}"
    );
}

#[tokio::test]
async fn a_command_of_another_user_does_not_continue_unnoticed() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script = format!(
        "exec {} {TASKLOCK} run job --grace 100ms -- \
         sh -c 'exec {SUDO} sh -c \"echo in; exec sleep 5\" > in'",
        without_kill()
    );
    let command = shell.start("run other", &script);
    // The program writes this line after it has changed its user. Before that, `tasklock` could end it.
    let _in = shell.written("in").await;
    assert_eq!(status(&shell.show("break job").await), 0);
    let ended = command.wait_with_output().await.unwrap();
    assert_eq!(status(&ended), 79);
    let said = text(&ended.stderr);
    assert!(said.contains("cannot kill the command, which may belong to another user"), "{said}");
    assert!(said.contains("cannot send TERM to process"), "{said}");
    assert!(said.contains("(sleep) of \"job\"") && !said.contains("sent KILL"), "{said}");
}
