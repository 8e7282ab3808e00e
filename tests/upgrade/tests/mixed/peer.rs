//! The program `peer` in each version, and what tests ask of it.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use tasklock_tests::{
    processes::{Journal, Worker},
    servers::PATIENCE,
};
use tokio::{process::Command, time::sleep};

/// The program `peer`, built with one version of tasklock.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    program: PathBuf,
    /// The position in `releases.txt`, from 1.
    number: u32,
}

/// The first release that stores a kind of data, by its position in `releases.txt`.
#[derive(Clone, Copy)]
pub(crate) enum Since {
    First = 1,
    /// The stores of records, and the details of jobs.
    Records = 2,
    /// Shards, the status of jobs, and all groups on DynamoDB and on files.
    Shards = 3,
    Tickets = 6,
    /// The pauses and the past runs of jobs.
    Pauses = 14,
}

impl Version {
    pub(crate) fn present() -> Self {
        Version { program: env!("CARGO_BIN_EXE_peer").into(), number: u32::MAX }
    }

    /// The releases that xtask has built, oldest first. `TASKLOCK_RELEASE_1` has the path of the first one's program.
    pub(crate) fn released() -> Vec<Self> {
        let release = |(name, program): (OsString, OsString)| {
            let number = name.to_str()?.strip_prefix("TASKLOCK_RELEASE_")?.parse().ok()?;
            Some(Version { program: program.into(), number })
        };
        let mut releases: Vec<Self> = env::vars_os().filter_map(release).collect();
        releases.sort_by_key(|release| release.number);
        assert!(!releases.is_empty(), "these tests need the releases: run `cargo xtask upgrade`");
        releases
    }

    pub(crate) fn is(&self, since: Since) -> bool {
        self.number >= since as u32
    }

    pub(crate) fn last_release() -> Self {
        Self::released().pop().expect("a release")
    }

    /// The last release and the present code, in both orders.
    pub(crate) fn pairs() -> [[Self; 2]; 2] {
        [[Self::last_release(), Self::present()], [Self::present(), Self::last_release()]]
    }

    /// The command `tasklock` of the last release.
    pub(crate) fn released_command() -> PathBuf {
        Self::last_release().program.with_file_name("command")
    }

    pub(crate) async fn start(&self, url: &str) -> Worker {
        let mut command = self.command();
        command.env("TASKLOCK_URL", url);
        Worker::ready(command).await
    }

    pub(crate) async fn run(&self, arguments: &[&str]) {
        let status = self.command().args(arguments).status().await.unwrap();
        assert!(status.success(), "{self:?} {arguments:?}: {status}");
    }

    fn command(&self) -> Command {
        isolated(&self.program)
    }
}

/// The program sees no settings of this machine, and dummy credentials for the emulator of DynamoDB.
pub(crate) fn isolated(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().kill_on_drop(true).envs([
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_CONFIG_FILE", "/nonexistent"),
        ("AWS_SHARED_CREDENTIALS_FILE", "/nonexistent"),
    ]);
    command
}

/// Sends a command, and checks the answer.
pub(crate) async fn expect(peer: &mut Worker, command: &str, answer: &str) {
    assert_eq!(peer.ask(command).await, answer, "{command}");
}

pub(crate) async fn release(peer: &mut Worker, key: &str) {
    expect(peer, &format!("drop {key}"), "Released").await;
}

/// Repeats a command until the number that it returns is at least `least`.
pub(crate) async fn until_at_least(peer: &mut Worker, command: &str, least: u64) {
    let start = Instant::now();
    while peer.number(command, "").await < least {
        assert!(start.elapsed() < PATIENCE, "`{command}` is still below {least} after {PATIENCE:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) async fn start_load(peer: &mut Worker, work: &str, tasks: u32, journal: &Journal) {
    expect(peer, &format!("load {work} {tasks} {}", journal.path().display()), "started").await;
}

/// Waits until the load of the peer has finished this many further rounds.
pub(crate) async fn more_rounds(peer: &mut Worker, rounds: u64) {
    let before = peer.number("rounds", "").await;
    until_at_least(peer, "rounds", before + rounds).await;
}
