//! Processes that refuse the signals of `tasklock`, because they belong to another user, as after `sudo -u`.

use std::fs;

use rustix::process::{Signal, geteuid};
use tasklock_tests::{
    processes::{Stray, signal},
    servers::is_alive,
};
use tokio::process::Child;

use super::{Shell, TASKLOCK, ended, status, text};

/// Runs the program that follows as another user.
const SUDO: &str = "setpriv --reuid 1";
/// Prints its ID, and keeps no pipe of the test open.
const SLEEPS: &str = "sh -c 'echo $$; exec sleep 1000 > /dev/null 2>&1'";

/// `tasklock` may change its user, but not signal another one. A user who is not root needs subordinate IDs in `/etc/subuid` for that.
/// The outer command only ends this one together with the test.
fn start(shell: &Shell, flags: &str, script: &str) -> Child {
    let mut command = shell.command("run outer --");
    command.args((!geteuid().is_root()).then_some(["unshare", "--map-root-user", "--map-auto"]).into_iter().flatten());
    command.args(["setpriv", "--bounding-set=-kill", "--inh-caps=-kill", TASKLOCK, "run", "job"]);
    command.args(flags.split(' ')).args(["--", "sh", "-c", script]).spawn().unwrap()
}

async fn stray(shell: &Shell) -> Stray {
    Stray(shell.written("other").await.parse().unwrap())
}

/// The last process has a child of our own user, which it never reaps.
#[tokio::test]
async fn the_wait_for_another_user_ends_after_the_grace_period() {
    let ends = async |start_other: String| {
        let shell = Shell::of_files();
        let command =
            start(&shell, "--grace 1", &format!("{start_other} > other & echo $$ > command; exec sleep 1000"));
        let other = stray(&shell).await;
        signal(shell.written("command").await.parse().unwrap(), Signal::TERM);
        let ended = ended(command).await;
        let (said, id) = (text(&ended.stderr), other.0);
        assert!(said.contains(&format!("cannot send TERM to process {id} (")), "{said}");
        assert!(said.contains(&format!("leaves process {id} (sleep) of \"job\" running without the lock")), "{said}");
        assert!(!said.lines().any(|line| line.contains(": sent ") && line.contains(&format!(" {id} ("))), "{said}");
        assert!(status(&ended) == 143 && is_alive(&id.to_string()), "{ended:?}");
        assert_eq!(status(&shell.run("run job --try", "").await), 0);
    };
    tokio::join!(
        ends(format!("{SUDO} setsid --fork {SLEEPS}")),
        ends(format!("{SUDO} {SLEEPS}")),
        ends(format!("(sleep 1000 & exec {SUDO} {SLEEPS})")),
    );
}

#[tokio::test]
async fn the_lock_is_held_during_that_grace_period() {
    let shell = Shell::of_files();
    let script = format!("{SUDO} {SLEEPS} > other & until test -e go; do sleep 0.01; done; kill -KILL $$");
    let command = start(&shell, "--grace 1h", &script);
    let other = stray(&shell).await;
    fs::write(shell.folder.file("go"), "").unwrap();
    assert_eq!(status(&shell.run("run job --wait 0.5", "").await), 75);
    drop(other);
    assert_eq!(status(&ended(command).await), 137);
}

#[tokio::test]
async fn the_wait_for_the_command_itself_has_no_limit() {
    let shell = Shell::of_files();
    let command = start(&shell, "--max-hold 2 --grace 0.1", &format!("exec {SUDO} {SLEEPS} > other"));
    let other = stray(&shell).await;
    assert_eq!(status(&shell.run("run job --wait 3.5", "").await), 75);
    drop(other);
    assert_eq!(status(&ended(command).await), 124);
}

#[tokio::test]
async fn the_wait_also_ends_without_a_watcher() {
    let shell = Shell::of_files();
    let command = start(&shell, "--grace 0.2", &format!("{SUDO} {SLEEPS} > other & echo $PPID > watcher; wait"));
    let other = stray(&shell).await;
    signal(shell.written("watcher").await.parse().unwrap(), Signal::KILL);
    let ended = ended(command).await;
    assert!(
        status(&ended) == 79 && text(&ended.stderr).contains(&format!("leaves process {} (", other.0)),
        "{ended:?}"
    );
}
