//! Commands on a terminal. The program `script` provides it.

use std::process::Stdio;

use tasklock_tests::{eventually, servers::RedisServer, soon};
use tokio::{io::AsyncWriteExt as _, process::Command};

use super::{Shell, TASKLOCK, gone, status, text};

/// Types each text when the command has written the file of this name.
async fn typed(shell: &Shell, words: &str, keys: [(&str, &str); 2]) -> i32 {
    typed_to(shell, &format!("{} {words}", env!("CARGO_BIN_EXE_tasklock")), &keys).await
}

pub(super) async fn typed_to(shell: &Shell, command: &str, keys: &[(&str, &str)]) -> i32 {
    // The tests may have been started with ignored signals, as by `nohup`.
    let mut terminal = Command::new("env");
    terminal.args(["--default-signal", "script", "--quiet", "--flush", "--return", "--command", command, "typescript"]);
    terminal.env("TASKLOCK_URL", &shell.url).current_dir(shell.folder.path());
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let mut keyboard = terminal.stdin.take().unwrap();
    for (file, text) in keys {
        let _written = shell.written(file).await;
        keyboard.write_all(text.as_bytes()).await.unwrap();
    }
    soon("the end of the terminal", terminal.wait()).await.unwrap().code().unwrap()
}

#[tokio::test]
async fn the_command_reads_from_the_terminal() {
    let shell = Shell::of_files();
    let script = "run job -- sh -c 'echo x > one; read a; echo $a > two; read b; test $a$b = helloworld'";
    assert_eq!(typed(&shell, script, [("one", "hello\n"), ("two", "world\n")]).await, 0);
    assert_eq!(shell.read("two"), "hello\n");
}

/// Other programs of the same shell still have the terminal.
#[tokio::test]
async fn a_command_in_the_background_leaves_the_terminal_alone() {
    let shell = Shell::of_files();
    let script = format!(
        "{} run job -- sh -c 'echo x > one; exec sleep 1000' & read a; echo x > two; read b; kill $!; test $a$b = yesno",
        env!("CARGO_BIN_EXE_tasklock")
    );
    std::fs::write(shell.folder.file("script"), script).unwrap();
    assert_eq!(typed(&shell, "run other -- sh script", [("one", "yes\n"), ("two", "no\n")]).await, 0);
}

#[tokio::test]
async fn an_interrupt_ends_a_script() {
    let shell = Shell::of_files();
    let tasklock = env!("CARGO_BIN_EXE_tasklock");
    let script = format!("for i in 1 2; do {tasklock} run job -- sh -c 'read a; echo x >> one; exec sleep 1000'; done");
    std::fs::write(shell.folder.file("script"), script).unwrap();
    std::fs::write(shell.folder.file("start"), "\n").unwrap();
    assert_ne!(typed_to(&shell, "bash script", &[("start", "input\n"), ("one", "\x03")]).await, 0);
    assert_eq!(shell.read("one"), "x\n");
}

#[tokio::test]
async fn an_interrupt_reaches_a_command_outside_the_foreground() {
    let shell = Shell::of_files();
    let run = format!("{} run job --", env!("CARGO_BIN_EXE_tasklock"));
    let waits = "sh -c 'sleep 0.2; echo > one; exec sleep 1000'";
    assert_eq!(typed_to(&shell, &format!("exec {run} setsid {waits}"), &[("one", "\x03")]).await, 130);

    let shell = Shell::of_files();
    let script = format!("set -m; {run} {waits} & while ! test -e one; do sleep 0.01; done; kill -INT $!; wait $!");
    std::fs::write(shell.folder.file("script"), script).unwrap();
    assert_eq!(typed_to(&shell, "bash script", &[]).await, 130);
}

/// The shell stops `tasklock` and the command, but not the watcher.
#[tokio::test]
async fn a_suspended_command_continues_or_ends_before_its_lease() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let run = format!("{} run job", env!("CARGO_BIN_EXE_tasklock"));
    let script = format!(
        "set -m\n\
         {run} --ttl 1h -- sh -c 'read a; echo x > one; read a; exit $a'\n\
         echo x > two; fg; echo $? > continued\n\
         {run} --ttl 6 -- sh -c 'echo $$ > three; exec sleep 1000'\n\
         {run} -- sh -c 'grep -s State /proc/$(cat three)/status | grep -v zombie; echo alone' > next; fg"
    );
    std::fs::write(shell.folder.file("script"), script).unwrap();
    let keys = [("script", "input\n"), ("one", "\x1a"), ("two", "7\n"), ("three", "\x1a")];
    assert_eq!(typed_to(&shell, "bash script", &keys).await, 79);
    assert_eq!(["continued", "next"].map(|file| shell.read(file)), ["7\n", "alone\n"]);
}

/// As under `ssh -t`, no shell could continue a stopped command. So the system ignores Ctrl-Z, as it does without
/// `tasklock`.
#[tokio::test]
async fn a_command_cannot_be_suspended_if_tasklock_leads_the_session() {
    let shell = Shell::of_files();
    // The watcher leaves the session just after the start of the command.
    let script =
        "until test $(cut -d ' ' -f 6 /proc/$PPID/stat) = $PPID; do sleep 0.01; done; echo > one; read a; exit $a";
    std::fs::write(shell.folder.file("script"), script).unwrap();
    let keys = [("one", "\x1a"), ("one", "7\n")];
    assert_eq!(typed_to(&shell, &format!("exec {TASKLOCK} run job -- sh script"), &keys).await, 7);
}

#[tokio::test]
async fn tables_use_the_width_of_the_terminal() {
    let shell = Shell::of_files();
    let key = "billing:monthly-invoices-of-all-customers:eu-west-17";
    assert_eq!(status(&shell.run(&format!("once {key} --cron @yearly"), "").await), 0);
    let _holder = shell.start(&format!("run {key}"), "echo > in; exec sleep 1000");
    shell.written("in").await;
    for (columns, words) in [(80, "jobs"), (80, "ls"), (200, "jobs"), (200, "ls")] {
        assert_eq!(typed_to(&shell, &format!("stty cols {columns}; {TASKLOCK} {words}"), &[]).await, 0);
        let shown = shell.read("typescript");
        let row = shown.lines().find(|line| line.starts_with("bil")).unwrap();
        assert!(
            row.chars().count() <= columns && row.contains("-17 ") && row.contains(key) == (columns == 200),
            "{shown}"
        );
    }
}

/// There, the command has no process group of its own.
#[tokio::test]
async fn a_lost_lock_ends_the_command_and_its_children() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script = format!(
        "{} run job --grace 1s -- sh -c 'trap \"exit\" TERM; (trap \"\" TERM; while :; do sleep 0.01; done) & echo $! > one; wait'",
        env!("CARGO_BIN_EXE_tasklock")
    );
    std::fs::write(shell.folder.file("script"), script).unwrap();
    let broken = async {
        let child = shell.written("one").await;
        assert_eq!(status(&shell.show("break job").await), 0);
        gone(&child).await;
    };
    assert_eq!(tokio::join!(typed_to(&shell, "sh script", &[]), broken).0, 79);
}

/// An editor needs a terminal without echo, and has no time to restore it.
#[tokio::test]
async fn a_killed_command_leaves_the_terminal_as_it_was() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let tasklock = env!("CARGO_BIN_EXE_tasklock");
    let editor = "stty -echo; echo x > one; exec sleep 1000";
    let script = format!(
        "{tasklock} run job -- sh -c 'stty -echo'; stty -a > kept; stty echo\n\
         {tasklock} run job --on-lost kill -- sh -c '{editor}'; stty -a > after"
    );
    std::fs::write(shell.folder.file("script"), script).unwrap();
    let broken = async {
        let _editing = shell.written("one").await;
        assert_eq!(status(&shell.show("break job").await), 0);
    };
    assert_eq!(tokio::join!(typed_to(&shell, "sh script", &[]), broken).0, 0);
    assert!(shell.read("kept").contains(" -echo "), "a command may change the terminal");
    assert!(shell.read("after").contains(" echo "), "{}", shell.read("after"));
}

/// The usual way to call a password prompt has a pipe, but is no pipeline.
#[tokio::test]
async fn the_terminal_is_restored_after_a_command_substitution() {
    let shell = Shell::of_files();
    let script = format!("word=$({TASKLOCK} run job -- sh -c 'stty -echo; kill -KILL $$'); stty -a > after");
    std::fs::write(shell.folder.file("script"), script).unwrap();
    assert_eq!(typed_to(&shell, "sh script", &[]).await, 0);
    assert!(shell.read("after").contains(" echo "), "{}", shell.read("after"));
}

/// The pager turns the echo off before the command starts, and on again before the command dies.
#[tokio::test]
async fn the_settings_of_a_pager_are_not_restored() {
    let pager = "{ stty -echo; echo > raw; read line <&3; stty echo; echo > cooked; } 3<&0 < /dev/tty";
    for signal in ["PIPE", "KILL"] {
        let shell = Shell::of_files();
        let wait_for = |file| format!("until test -e {file}; do sleep 0.01; done");
        let command = format!("{TASKLOCK} run job -- sh -c 'echo; {}; kill -{signal} $$'", wait_for("cooked"));
        let script = format!("{{ {}; {command}; }} | {pager}; stty -a > after", wait_for("raw"));
        std::fs::write(shell.folder.file("script"), script).unwrap();
        assert_eq!(typed_to(&shell, "sh script", &[]).await, 0);
        assert!(shell.read("after").contains(" echo "), "{signal}: {}", shell.read("after"));
    }
}

#[tokio::test]
async fn a_watched_list_fits_on_the_terminal_and_survives_an_outage() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let mut holders = ["a", "b", "c", "d"].map(|key| shell.start(&format!("run {key}"), "exec sleep 1000"));
    eventually("all are held", async || text(&shell.show("ls").await.stdout).lines().count() == 5).await;
    let watched = format!("stty rows 5; {} ls --watch", env!("CARGO_BIN_EXE_tasklock"));
    let outage = async {
        eventually("a list", async || shell.read("typescript").contains("…")).await;
        server.kill();
        eventually("an error", async || shell.read("typescript").contains("cannot be reached")).await;
        server.restart();
        let last = "cannot be reached";
        eventually("a list", async || shell.read("typescript").rsplit(last).next().unwrap().contains("KEY")).await;
        std::fs::write(shell.folder.file("end"), "\n").unwrap();
    };
    tokio::join!(typed_to(&shell, &watched, &[("end", "\x03")]), outage);
    let shown = shell.read("typescript");
    let first = shown.split('…').next().unwrap();
    assert!(first.contains("KEY ") && first.contains("\nb ") && !first.contains("\nc "), "{shown}");
    for holder in &mut holders {
        holder.kill().await.unwrap();
    }
}
