//! `--signal-command-only`, for programs that stop their own children.

use std::fs;

use rustix::process::Signal;
use tasklock_tests::{processes::signal, servers::RedisServer};
use tokio::{process::Child, time::sleep};

use super::{MOMENT, STUBBORN, Shell, ended, gone, status};

/// A server that notes its signals, and continues until the file `go` exists. Its worker notes a signal, and ends. The
/// worker does not ignore INT and QUIT, as the background jobs of a script would.
const SERVER: &str = "\
    env --default-signal sh -c 'for s in TERM INT QUIT; do trap \"echo worker $s >> journal; exit\" $s; done
        echo $$ > worker; while :; do sleep 0.01; done' &
    for s in TERM INT QUIT; do trap \"echo server $s >> journal\" $s; done
    echo > server; until test -e go; do sleep 0.01; done; echo server ends >> journal";

async fn start(shell: &Shell, words: &str) -> Child {
    let command = shell.start(&format!("{words} --signal-command-only"), SERVER);
    shell.written("worker").await;
    shell.written("server").await;
    command
}

/// Asserts that the worker gets no signal before the end of the server. Returns the exit status.
async fn stops_in_order(shell: &Shell, command: Child, name: &str) -> i32 {
    shell.written("journal").await;
    // A signal for the worker would have arrived after this time.
    sleep(MOMENT).await;
    fs::write(shell.folder.file("go"), "").unwrap();
    let code = status(&ended(command).await);
    assert_eq!(shell.read("journal"), format!("server {name}\nserver ends\nworker TERM\n"));
    code
}

#[tokio::test]
async fn a_signal_reaches_the_children_only_after_the_command_has_ended() {
    let stops = async |words: &str, sent, name| {
        let shell = Shell::of_files();
        let command = start(&shell, &format!("{words} --grace 1h")).await;
        signal(command.id().unwrap(), sent);
        stops_in_order(&shell, command, name).await
    };
    let codes = tokio::join!(
        stops("leader job", Signal::TERM, "TERM"),
        stops("run job", Signal::INT, "INT"),
        stops("run job", Signal::QUIT, "QUIT"),
        stops("shards job --count 1", Signal::TERM, "TERM"),
    );
    assert_eq!(codes, (0, 0, 0, 143));
}

#[tokio::test]
async fn a_limit_also_begins_with_the_command() {
    let too_long = async {
        let shell = Shell::of_files();
        let command = start(&shell, "run job --max-hold 2 --grace 1h").await;
        stops_in_order(&shell, command, "TERM").await
    };
    let lost = async {
        let server = RedisServer::start();
        let shell = Shell::new(server.url());
        let command = start(&shell, "run job --ttl 2h --grace 1h").await;
        shell.show("break job").await;
        stops_in_order(&shell, command, "TERM").await
    };
    assert_eq!(tokio::join!(too_long, lost), (124, 79));
}

#[tokio::test]
async fn kill_still_reaches_all() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let words = "run job --signal-command-only --grace 0.2";
    let stubborn_command = shell.start(words, &format!("trap '' TERM; {STUBBORN}"));
    let child = shell.written("child").await;
    shell.show("break job").await;
    assert_eq!(status(&ended(stubborn_command).await), 79);
    gone(&child).await;

    fs::remove_file(shell.folder.file("child")).unwrap();
    let command = shell.start(words, STUBBORN);
    let child = shell.written("child").await;
    signal(command.id().unwrap(), Signal::TERM);
    assert_eq!(status(&ended(command).await), 143);
    gone(&child).await;
}
