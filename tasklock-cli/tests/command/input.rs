//! The standard input of a job that is tried again.

use std::{
    fs,
    io::{PipeReader, Read as _, Seek as _, SeekFrom, Write as _, pipe},
    net::Shutdown,
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::{Output, Stdio},
};

use rustix::{
    fs::{Mode, fchmod},
    net::{RecvFlags, recv},
    process::geteuid,
};
use tasklock_tests::{servers::RedisServer, soon};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Child,
};

use super::{Shell, TASKLOCK, ended, json, status, text};

const ONCE: &str = "once job --every 1w --retries 1";
const SCHEDULE: &str = "schedule job --cron @yearly --catch-up --retries 1";
/// Only its first attempt fails.
const FAILS_ONCE: &str = "test -e failed || { touch failed; exit 3; }";

async fn run(shell: &Shell, script: &str, input: impl Into<Stdio>) -> Output {
    soon("the job ends", shell.guarding(ONCE, script).stdin(input).output()).await.unwrap()
}

#[tokio::test]
async fn a_file_is_rewound_to_where_the_job_began() {
    for words in [ONCE, SCHEDULE] {
        let shell = Shell::of_files();
        fs::write(shell.folder.file("input"), "header\nrow\n").unwrap();
        let mut input = fs::File::open(shell.folder.file("input")).unwrap();
        input.seek(SeekFrom::Start(7)).unwrap();
        let _job = shell.guarding(words, &format!("cat >> read; {FAILS_ONCE}")).stdin(input).spawn().unwrap();
        assert_eq!(shell.lines("read", 2).await, ["row", "row"]);
    }
}

/// The bytes arrive before the job or after its start, and their writer has ended or not.
#[tokio::test]
async fn no_retry_follows_after_a_pipe_was_read() {
    for (is_early, stays_open) in [(true, false), (true, true), (false, false), (false, true)] {
        let shell = Shell::of_files();
        let (reader, mut writer) = pipe().unwrap();
        let start = || {
            shell.guarding(ONCE, "echo >> runs; head -c 4; exit 3").stdin(reader.try_clone().unwrap()).spawn().unwrap()
        };
        let waiting = (!is_early).then(start);
        if !is_early {
            shell.written("runs").await;
        }
        writer.write_all(b"dump").unwrap();
        let _writer = stays_open.then_some(writer);
        let ended = ended(waiting.unwrap_or_else(start)).await;
        let said = text(&ended.stderr);
        assert_eq!((status(&ended), shell.read("runs").len()), (3, 1), "{said}");
        assert!(
            said.contains("this process does not retry it, because the command has read from a pipe")
                && !said.contains("is due in"),
            "{said}"
        );
        assert!(json(&shell, "jobs --json").await["last_run"].is_null());
    }
}

/// The empty pipe of cron, the idle one of `ssh`, and one whose bytes belong to the next program.
#[tokio::test]
async fn a_pipe_that_nobody_has_read_allows_a_retry() {
    let retries = async |bytes: &str, stays_open: bool, first: &str| {
        let shell = Shell::of_files();
        let (mut reader, mut writer) = pipe().unwrap();
        writer.write_all(bytes.as_bytes()).unwrap();
        let writer = stays_open.then_some(writer);
        let ended = run(&shell, &format!("{first}; {FAILS_ONCE}"), reader.try_clone().unwrap()).await;
        drop(writer);
        let mut rest = String::new();
        reader.read_to_string(&mut rest).unwrap();
        assert_eq!((status(&ended), rest.as_str()), (0, bytes), "{ended:?}");
    };
    tokio::join!(
        retries("", false, "cat"),
        retries("", true, ":"),
        retries("rest", false, ":"),
        retries("rest", true, ":")
    );
}

/// Only the owner of a pipe may observe its reads. Without capabilities, and with the mode 0, that is nobody.
fn start_unobserved(shell: &Shell, words: &str, script: &str, input: PipeReader) -> Child {
    fchmod(&input, Mode::empty()).unwrap();
    let mut job = shell.program("setpriv");
    job.args(geteuid().is_root().then_some(["--bounding-set=-all", "--inh-caps=-all"]).into_iter().flatten());
    job.arg(TASKLOCK).args(words.split(' ')).args(["sh", "-c", script]);
    job.stdin(input).stderr(Stdio::piped()).spawn().unwrap()
}

#[tokio::test]
async fn a_pipe_that_cannot_be_observed_allows_a_retry_only_without_a_writer() {
    for (stays_open, code) in [(false, 0), (true, 3)] {
        let shell = Shell::of_files();
        let (reader, writer) = pipe().unwrap();
        let _writer = stays_open.then_some(writer);
        let ended = ended(start_unobserved(&shell, ONCE, FAILS_ONCE, reader)).await;
        assert_eq!(
            (status(&ended), text(&ended.stderr).contains("cannot see whether")),
            (code, stays_open),
            "{ended:?}"
        );
    }
}

/// supervisord gives each program an idle pipe of root.
#[tokio::test]
async fn a_schedule_also_retries_if_that_pipe_stays_empty() {
    for (bytes, expected) in [("", "retry 1 of 1 is due in"), ("rest", "cannot see whether")] {
        let shell = Shell::of_files();
        let (reader, mut writer) = pipe().unwrap();
        writer.write_all(bytes.as_bytes()).unwrap();
        let mut job = start_unobserved(&shell, SCHEDULE, "echo >> runs; exit 3", reader);
        let mut log = BufReader::new(job.stderr.take().unwrap()).lines();
        let said = soon("a warning", log.next_line()).await.unwrap().unwrap();
        assert!(said.contains(expected), "{said}");
        shell.lines("runs", if bytes.is_empty() { 2 } else { 1 }).await;
    }
}

/// Linux has an event for `read` from a socket, but none for `recv`. The bytes arrive during the first attempt.
#[tokio::test]
async fn a_socket_allows_a_retry_if_it_is_idle_or_closed() {
    let attempts = async |closes: bool, bytes: &str, takes: &str| {
        let shell = Shell::of_files();
        let (mut writer, reader) = UnixStream::pair().unwrap();
        if closes {
            writer.write_all(b"rest").unwrap();
            writer.shutdown(Shutdown::Write).unwrap();
        }
        let script = format!("echo >> runs; until test -e go; do sleep 0.01; done; {takes}; {FAILS_ONCE}");
        let job = shell.guarding(ONCE, &script).stdin(OwnedFd::from(reader.try_clone().unwrap())).spawn().unwrap();
        shell.written("runs").await;
        if !bytes.is_empty() {
            writer.write_all(bytes.as_bytes()).unwrap();
        }
        if bytes == "half" {
            recv(&reader, &mut [0; 2], RecvFlags::empty()).unwrap();
        }
        fs::write(shell.folder.file("go"), "").unwrap();
        (status(&ended(job).await), shell.read("runs").len())
    };
    let outcomes = tokio::join!(
        attempts(false, "", ":"),
        attempts(true, "", ":"),
        attempts(false, "half", ":"),
        attempts(false, "dump", "test -e failed || head -c 4"),
    );
    assert_eq!(outcomes, ((0, 2), (0, 2), (3, 1), (3, 1)));
}

#[tokio::test]
async fn a_job_that_has_read_a_pipe_is_not_repeated_after_a_loss() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let (reader, mut writer) = pipe().unwrap();
    writer.write_all(b"dump\n").unwrap();
    drop(writer);
    let job = shell.guarding("once job --every 1w", "cat >> read; exec sleep 1000").stdin(reader).spawn().unwrap();
    shell.written("read").await;
    assert_eq!(status(&shell.show("break job").await), 0);
    let ended = ended(job).await;
    assert!(status(&ended) == 79 && text(&ended.stderr).contains("not running the job again, because"), "{ended:?}");
}

#[tokio::test]
async fn a_later_tick_reads_on() {
    let shell = Shell::of_files();
    let (reader, mut writer) = pipe().unwrap();
    writer.write_all(b"one\ntwo\n").unwrap();
    let mut schedule = shell.command("schedule job --retries 1 --cron");
    schedule.args(["* * * * * *", "-c", "read line; echo $TASKLOCK_TICK $line >> read; exit 3"]).env("SHELL", "sh");
    let _schedule = schedule.stdin(reader).spawn().unwrap();
    let lines = shell.lines("read", 2).await;
    let [(first, one), (second, two)] = [0, 1].map(|at| lines[at].split_once(' ').unwrap());
    assert!(first < second && [one, two] == ["one", "two"], "{lines:?}");
}
