//! Each task receives each signal in each phase, while a standby waits for its lock.

use std::fs::File;

use futures_util::future::join_all;
use rustix::process::Signal;
use tasklock_tests::{eventually, processes::signal, servers::RedisServer, soon, until_waiting};
use tokio::{process::Child, time::sleep};

use self::Phase::{Connecting, Draining, Ending, Recording, Running, Waiting};
use super::{MOMENT, Shell, gone};

const SIGNALS: [Signal; 5] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::KILL, Signal::STOP];

/// All processes of a program inherit a locked file. So the next program finds any of them, however short the overlap
/// is.
const ENTER: &str = "exec 9>> inside; flock --nonblock 9 || echo overlap >> journal";

/// All programs end with status 0 when the test writes to the pipe `finish`.
const PLAIN: &str = "echo $$ > program; echo subject >> journal; exec cat finish";
/// A signal ends the script at once, but its child needs some time.
const SCRIPT: &str = "echo $$ > program; sh child; echo done";
const CHILD: &str = "trap 'trap \"\" TERM INT HUP; kill $!; echo > stopping; sleep 0.5; exit 1' TERM INT HUP
                     cat finish & echo subject >> journal; wait";

#[derive(Clone, Copy, PartialEq, Debug)]
enum Phase {
    Connecting,
    Waiting,
    Running,
    Draining,
    Ending,
    Recording,
}

struct Case {
    server: RedisServer,
    shell: Shell,
    name: String,
}

impl Case {
    fn start_subject(&self, task: &str, program: &str) -> Child {
        std::fs::write(self.shell.folder.file("child"), CHILD).unwrap();
        tasklock_tests::servers::run(std::process::Command::new("mkfifo").arg(self.shell.folder.file("finish")));
        let mut subject = self.shell.guarding(&format!("{task} --ttl 6 --grace 2"), &format!("{ENTER}; {program}"));
        subject.stderr(File::create(self.shell.folder.file("said")).unwrap()).spawn().unwrap()
    }

    fn start_standby(&self) -> Child {
        self.shell.start("run job", &format!("{ENTER}; echo standby >> journal; exec sleep 1000"))
    }

    async fn until(&self, file: &str, text: &str) {
        let what = format!("{}: {file} has {text:?}", self.name);
        eventually(&what, async || self.shell.read(file).contains(text)).await;
    }

    /// Returns the subject and the standby.
    async fn signal_before_the_grant(&self, task: &str, program: &str, phase: Phase, which: Signal) -> [Child; 2] {
        if phase == Phase::Connecting {
            self.server.stop();
            let mut subject = self.start_subject(task, program);
            self.until("said", "cannot be reached").await;
            send(&mut subject, which).await;
            self.server.restart();
            return [subject, self.start_standby()];
        }
        let lock = tasklock::connect(&self.shell.url).await.unwrap();
        let guard = lock.acquire("job").await.unwrap();
        let mut subject = self.start_subject(task, program);
        until_waiting(&lock, "job", 1).await;
        let standby = self.start_standby();
        until_waiting(&lock, "job", 2).await;
        send(&mut subject, which).await;
        guard.release().await.unwrap();
        [subject, standby]
    }

    async fn signal_after_the_grant(&self, task: &str, program: &str, phase: Phase, which: Signal) -> [Child; 2] {
        let drain = if phase == Phase::Draining { " --drain 1h" } else { "" };
        let subject = self.start_subject(&format!("{task}{drain}"), program);
        let id = subject.id().unwrap();
        self.until("journal", "subject").await;
        let standby = self.start_standby();
        // On a very busy machine, the subject can lose its lock before the signal.
        let lock = tasklock::connect(&self.shell.url).await.unwrap();
        let waits = async || lock.inspect("job").await.is_ok_and(|state| state.waiters > Some(0));
        eventually("the standby waits", async || waits().await || self.shell.read("journal").contains("standby")).await;
        match phase {
            Phase::Draining | Phase::Ending => {
                signal(id, Signal::TERM);
                let (file, text) = if drain.is_empty() { ("stopping", "\n") } else { ("said", "the command") };
                if phase == Phase::Draining || program == SCRIPT {
                    self.until(file, text).await;
                }
            }
            Phase::Recording => {
                self.server.pause();
                let _writer = self.shell.program("sh").args(["-c", "echo > finish"]).spawn().unwrap();
                gone(self.shell.read("program").trim()).await;
            }
            _ => {}
        }
        signal(id, which);
        if phase == Phase::Recording {
            self.server.resume();
        }
        [subject, standby]
    }
}

/// Also waits for the end of a process that runs no command.
async fn send(subject: &mut Child, which: Signal) {
    signal(subject.id().unwrap(), which);
    if which != Signal::STOP {
        assert!(!soon("the subject ends", subject.wait()).await.unwrap().success());
    }
}

async fn no_overlap(server: RedisServer, task: &str, program: &str, phase: Phase, which: Signal) {
    let name = format!("`{task}` with `{program}` receives {which:?} while {phase:?}");
    let case = Case { shell: Shell::new(server.url()), server, name };
    let has_run = !matches!(phase, Phase::Connecting | Phase::Waiting);
    let [mut subject, _standby] = if has_run {
        case.signal_after_the_grant(task, program, phase, which).await
    } else {
        case.signal_before_the_grant(task, program, phase, which).await
    };
    case.until("journal", "standby").await;
    if let Some(id) = subject.id() {
        signal(id, Signal::CONT);
        sleep(MOMENT * 4).await; // the subject must not use its old lease
        signal(id, Signal::TERM);
        soon(&case.name, subject.wait()).await.unwrap();
    }
    let journal = if has_run { "subject\nstandby\n" } else { "standby\n" };
    assert_eq!(case.shell.read("journal"), journal, "{}\n{}", case.name, case.shell.read("said"));
}

async fn sweep(task: &str, programs: [&str; 2], phases: &[Phase]) {
    for phase in phases {
        // Starting a server blocks the thread that all cases share. So all servers start before any case has a call in
        // flight.
        let case = |program, which| no_overlap(RedisServer::start(), task, program, *phase, which);
        let cases = programs.map(|program| SIGNALS.map(|which| case(program, which)));
        join_all(cases.into_iter().flatten()).await;
    }
}

#[tokio::test]
async fn no_signal_lets_a_second_program_run_beside_run() {
    sweep("run job", [PLAIN, SCRIPT], &[Connecting, Waiting, Running, Ending, Recording]).await;
}

#[tokio::test]
async fn no_signal_lets_a_second_program_run_beside_once() {
    sweep("once job --every 1w", [PLAIN, SCRIPT], &[Connecting, Waiting, Running, Draining, Ending, Recording]).await;
}

#[cfg(feature = "stress")]
mod long {
    use super::*;
    use crate::as_other_user;

    /// The work happens in a process without the parent, the session and the variables of the command.
    const DAEMON: &str =
        "echo $$ > program; setsid --fork env -i sh -c 'echo subject >> journal; exec cat finish' | cat";

    fn of_other_user() -> String {
        format!("echo $$ > program; {} 'echo subject; read line' >> journal 0<> finish", as_other_user())
    }

    const SCHEDULE: &str = "schedule job --cron @yearly --catch-up";

    #[tokio::test]
    async fn no_signal_lets_a_second_program_run_beside_leader() {
        sweep("leader job", [PLAIN, SCRIPT], &[Connecting, Waiting, Running, Ending, Recording]).await;
    }

    #[tokio::test]
    async fn no_signal_lets_a_second_program_run_beside_schedule() {
        sweep(SCHEDULE, [PLAIN, SCRIPT], &[Connecting, Waiting, Running, Draining, Ending, Recording]).await;
    }

    #[tokio::test]
    async fn no_signal_lets_a_second_program_run_beside_a_daemon_or_another_user() {
        let programs = [DAEMON, &of_other_user()];
        sweep("run job", programs, &[Running, Ending, Recording]).await;
        sweep(SCHEDULE, programs, &[Running, Draining, Ending, Recording]).await;
    }
}
