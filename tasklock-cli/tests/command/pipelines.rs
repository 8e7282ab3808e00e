//! The shell lines of `docs/tickets.md`, as written, meet faults.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt as _, symlink},
    process::Stdio,
};

use rustix::process::{Pid, Signal, kill_process_group};
use tasklock_tests::{
    eventually,
    servers::{RedisServer, built},
};
use tokio::process::Child;

use super::{Shell, ended, status, until_said};

const PAGE: &str = include_str!("../../../docs/tickets.md");
/// Ends only when the test has written its status to the file `status`, even after TERM.
const DEPLOY: &str = "#!/bin/sh\ntrap '' TERM\necho >> started\nuntil test -s status; do test -e started || exit; sleep 0.01; done\nexit $(cat status)\n";

/// Returns the first block of shell code that has this text.
fn block(text: &str) -> &'static str {
    let mut blocks = PAGE.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    blocks.find(|block| block.contains(text)).unwrap()
}

/// Returns the CI step with this command.
fn step(command: &str) -> &'static str {
    block("TICKET_FILE").lines().find(|line| line.contains(&format!("tasklock {command} "))).unwrap()
}

struct Runner {
    server: RedisServer,
    shell: Shell,
}

impl Runner {
    fn new(ttl: &str) -> Self {
        let server = RedisServer::durable();
        let shell = Shell::new(format!("{}&ttl={ttl}", server.url()));
        symlink(built("tasklock"), shell.folder.file("tasklock")).unwrap();
        fs::write(shell.folder.file("deploy.sh"), DEPLOY).unwrap();
        fs::set_permissions(shell.folder.file("deploy.sh"), Permissions::from_mode(0o755)).unwrap();
        Runner { server, shell }
    }

    fn start(&self, code: &str) -> Child {
        let mut sh = self.shell.program("env");
        sh.args(["--default-signal", "setsid", "sh", "-c", code]);
        sh.env("TICKET_FILE", self.shell.folder.file("ticket"));
        sh.env("PATH", format!("{}:/usr/bin:/bin", self.shell.folder.path().display()));
        sh.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    async fn run(&self, code: &str) -> i32 {
        status(&ended(self.start(code)).await)
    }

    /// Returns the second step, in the middle of the deploy.
    async fn deploying(&self) -> Child {
        assert_eq!(self.run(step("acquire")).await, 0);
        let deploy = self.start(step("run"));
        self.shell.written("started").await;
        deploy
    }

    fn end_deploy(&self, status: i32) {
        fs::write(self.shell.folder.file("status"), status.to_string()).unwrap();
    }

    async fn is_free(&self) -> bool {
        status(&self.shell.show("who deploy").await) == 1
    }

    async fn assert_cleans_up(&self) {
        assert_eq!(self.run(step("release")).await, 0);
        assert!(self.is_free().await);
    }
}

/// As a CI runner does.
fn cancel(step: &Child, signal: Signal) {
    kill_process_group(Pid::from_raw(step.id().unwrap().try_into().unwrap()).unwrap(), signal).unwrap();
}

#[tokio::test]
async fn the_clean_up_waits_for_a_cancelled_step() {
    let runner = Runner::new("1h");
    let deploy = runner.deploying().await;
    cancel(&deploy, Signal::TERM);
    runner.server.reset_counts().await;
    let clean_up = runner.start(step("release"));
    let has_polled = async || runner.server.counts().await.get("evalsha").is_some_and(|calls| *calls >= 3);
    eventually("the clean-up finds the ticket in use", has_polled).await;
    runner.end_deploy(1);
    assert_eq!(status(&ended(clean_up).await), 0);
    assert!(runner.is_free().await);
}

#[tokio::test]
async fn steps_may_fail_or_start_twice() {
    let runner = Runner::new("1h");
    let deploy = runner.deploying().await;
    assert_eq!(runner.run(step("run")).await, 75);
    runner.end_deploy(3);
    assert_eq!(status(&ended(deploy).await), 3);
    runner.assert_cleans_up().await;
    runner.assert_cleans_up().await;
    assert_eq!(runner.run(step("run")).await, 79);
    assert_eq!(runner.shell.read("started"), "\n");
}

#[tokio::test]
async fn a_pipeline_names_a_freeze_and_leaves_it_alone() {
    let runner = Runner::new("1h");
    assert_eq!(runner.run(block("--ttl never")).await, 0);
    for code in [step("acquire"), block("trap")] {
        let mut waiting = runner.start(code);
        until_said(&mut waiting, "held by frozen: incident 12").await;
        cancel(&waiting, Signal::TERM);
        assert!(!ended(waiting).await.status.success());
    }
    assert_eq!(runner.run(step("release")).await, 0);
    assert!(!runner.is_free().await);
}

#[tokio::test]
async fn the_script_frees_its_lock_however_it_ends() {
    for (signal, of_deploy, of_script) in [(None, 0, 0), (None, 3, 3), (Some(Signal::TERM), 1, 1)] {
        let runner = Runner::new("1h");
        let script = runner.start(block("trap"));
        runner.shell.written("started").await;
        signal.into_iter().for_each(|signal| cancel(&script, signal));
        runner.end_deploy(of_deploy);
        assert_eq!(status(&ended(script).await), of_script);
        assert!(runner.is_free().await, "{signal:?}, {of_deploy}");
    }
}

#[tokio::test]
async fn the_clean_up_fails_if_the_ticket_was_deleted() {
    let runner = Runner::new("1h");
    assert_eq!(runner.run(step("acquire")).await, 0);
    fs::remove_file(runner.shell.folder.file("ticket")).unwrap();
    assert_eq!(runner.run(step("release")).await, 1);
}

#[tokio::test]
async fn the_help_shows_the_script_of_the_page() {
    let help = super::text(&Runner::new("1h").shell.show("acquire --help").await.stdout);
    assert!(help.replace("\n  ", "\n").contains(&format!("Example:\n{}\n", block("trap"))), "{help}");
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[tokio::test]
    async fn the_clean_up_outlasts_the_lease_of_a_killed_step() {
        let runner = Runner::new("6s");
        cancel(&runner.deploying().await, Signal::KILL);
        runner.assert_cleans_up().await;
    }

    #[tokio::test]
    async fn the_clean_up_outlasts_an_outage_before_or_during_its_wait() {
        let runner = Runner::new("1h");
        let deploy = runner.deploying().await;
        let mut connected = runner.start(&step("release").replace("--wait", "-v --wait"));
        until_said(&mut connected, "using").await;
        runner.server.stop();
        let connecting = runner.start(step("release"));
        tokio::time::sleep(std::time::Duration::from_secs(16)).await;
        runner.server.restart();
        runner.end_deploy(0);
        for step in [deploy, connected, connecting] {
            assert_eq!(status(&ended(step).await), 0);
        }
        assert!(runner.is_free().await);
    }

    #[tokio::test]
    async fn a_clean_up_that_an_outage_defeats_can_be_repeated() {
        let runner = Runner::new("1h");
        let deploy = runner.deploying().await;
        runner.server.stop();
        runner.end_deploy(0);
        assert_eq!(runner.run(&step("release").replace("5min", "1s")).await, 69);
        runner.server.restart();
        runner.assert_cleans_up().await;
        ended(deploy).await;
    }
}
