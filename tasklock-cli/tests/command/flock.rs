//! `tasklock run` beside the real `flock`, with equal arguments.

use std::process::{Output, Stdio};

use tokio::process::Command;

use super::{Shell, status, text};

/// Both programs with these arguments, which are separated by `|`. The file of `flock` is the key of `tasklock`.
fn both(shell: &Shell, arguments: &str) -> [Command; 2] {
    let mut flock = Command::new("flock");
    flock.current_dir(shell.folder.path()).stdin(Stdio::null()).kill_on_drop(true);
    [flock, shell.command("run")].map(|mut command| {
        command.args(arguments.split('|').map(|word| word.replace('¦', "|"))).env("SHELL", "/bin/bash");
        command
    })
}

/// Our statuses for a held lock and for wrong arguments differ on purpose.
fn outcome(output: &Output, is_flock: bool) -> (i32, String) {
    let status = match status(output) {
        1 if is_flock => 75,
        status => status,
    };
    (status, text(&output.stdout))
}

async fn compare(shell: &Shell, arguments: &str) -> i32 {
    let [mut flock, mut tasklock] = both(shell, arguments);
    let theirs = flock.output().await.expect("flock of util-linux");
    let ours = tasklock.output().await.unwrap();
    assert_eq!(outcome(&ours, false), outcome(&theirs, true), "{arguments}: {ours:?} {theirs:?}");
    status(&ours)
}

#[tokio::test]
async fn commands_are_read_as_by_flock() {
    let shell = Shell::of_files();
    for (arguments, expected) in [
        ("job|echo|plain", 0),
        ("job|echo|-n|-s|--|--help|-c|--url|-v", 0),
        ("--|job|echo|dashes", 0),
        ("job|sh|-c|exit 3", 3),
        ("job|-c|echo a ¦ tr a b; exit 4", 4),
        ("job|--command|echo ${BASH_VERSION:+bash}", 0),
        ("-o|job|echo|closed", 0),
        ("--close|-w|30|job|echo|closed", 0),
        ("-F|job|echo|no fork", 0),
        ("--no-fork|--timeout|5|job|echo|no fork", 0),
        ("job|-c|echo a|b", 64),
        ("-w|soon|job|true", 64),
        ("-E|256|job|true", 64),
    ] {
        assert_eq!(compare(&shell, arguments).await, expected, "{arguments}");
    }
    let mut without_shell = shell.command("run job -c");
    let ran = without_shell.arg("echo $0").env_remove("SHELL").output().await.unwrap();
    assert_eq!(text(&ran.stdout), "/bin/sh\n");
}

#[tokio::test]
async fn a_held_lock_is_treated_as_by_flock() {
    for mode in ["-s", "-x"] {
        let shell = Shell::of_files();
        // `flock` becomes the command, so no child keeps its lock after the test.
        let holders = both(&shell, &format!("-F|{mode}|job|sh|-c|echo in >> in; exec sleep 1000"));
        let _holders = holders.map(|mut holder| holder.spawn().unwrap());
        tasklock_tests::eventually("both hold their lock", async || shell.read("in") == "in\nin\n").await;
        let exclusive = "-n -xn -e|-n -n|-n --exclusive|--nonblock --nb --nonblocking -s|-x|-n -w|0 -w|.05 -w0.05 \
                         --timeout|0.05 --wait=0.05 -n|-w|1000";
        for flags in exclusive.split(' ') {
            assert_eq!(compare(&shell, &format!("{flags}|job|echo|ran")).await, 75, "{flags}");
        }
        for flags in ["-sn", "--shared|--nb", "-x|-s|-w|.5"] {
            let expected = if mode == "-s" { 0 } else { 75 };
            assert_eq!(compare(&shell, &format!("{flags}|job|echo|ran")).await, expected, "{flags}");
        }
        for mut skipping in both(&shell, "-n|-E|0|job|echo|ran") {
            let skipped = skipping.output().await.unwrap();
            assert!(skipped.status.success() && skipped.stdout.is_empty() && skipped.stderr.is_empty(), "{skipped:?}");
        }
        for flags in ["-nE|9", "-n|--conflict-exit-code=9"] {
            assert_eq!(compare(&shell, &format!("{flags}|job|echo|ran")).await, 9, "{flags}");
        }
    }
}
