//! [`Scene`]: the clients and processes of one test.

use std::{
    env, fs,
    path::PathBuf,
    process::{Output, Stdio},
};

use tasklock::{Locker, backend::LeaseId};
use tasklock_tests::{eventually, processes::Worker, servers::Folder, soon};
use tokio::process::Command;

use crate::server::{Server, with_parameters};

/// A server with a prefix that no other test uses, and a folder in which commands leave their marks.
#[derive(Debug)]
pub struct Scene<'a, S> {
    server: &'a S,
    url: String,
    prefix: String,
    folder: Folder,
}

impl<S: Server> Scene<'static, S> {
    /// A scene on the shared server.
    pub async fn shared() -> Self {
        Scene::on(S::shared().await)
    }
}

impl<'a, S: Server> Scene<'a, S> {
    /// A scene on this server.
    pub fn on(server: &'a S) -> Self {
        // The server has only one clock.
        let url = with_parameters(&server.url(), "clock_margin=0s");
        Scene { server, url, prefix: format!("test-{}", LeaseId::fresh()), folder: Folder::new() }
    }

    /// Uses another address of the server, such as that of a user with fewer rights.
    #[must_use]
    pub fn at(self, url: impl Into<String>) -> Self {
        Scene { url: url.into(), ..self }
    }

    /// The address with the prefix.
    #[must_use]
    pub fn url(&self) -> String {
        with_parameters(&self.url, &format!("prefix={}", self.prefix))
    }

    /// A locker with a new client.
    pub async fn locker(&self) -> Locker {
        self.locker_at(&self.url).await
    }

    /// A locker with a new client of another address of the server.
    ///
    /// # Panics
    ///
    /// If the server does not answer.
    pub async fn locker_at(&self, url: &str) -> Locker {
        Locker::builder(self.server.connect(url).await).prefix(&*self.prefix).build().expect("a locker")
    }

    /// Starts a worker whose leases have this ttl, such as `2s`.
    pub async fn worker(&self, ttl: &str) -> Worker {
        let mut command = self.prepared(Command::new(built("records_worker")));
        command.env("TASKLOCK_URL", with_parameters(&self.url(), &format!("ttl={ttl}")));
        Worker::ready(command).await
    }

    /// The example `quickstart`.
    #[must_use]
    pub fn quickstart(&self) -> Command {
        self.prepared(Command::new(built("records_quickstart")))
    }

    /// The command `tasklock` with these words, separated by spaces.
    #[must_use]
    pub fn command(&self, words: &str) -> Command {
        // The tests may have been started with ignored signals, as by `nohup`.
        let mut command = self.prepared(Command::new("env"));
        command.arg("--default-signal").arg(built("tasklock_records")).args(words.split(' '));
        command.stdin(Stdio::null());
        command
    }

    /// Runs the command `tasklock` with these words to its end.
    ///
    /// # Panics
    ///
    /// If the command does not end within a minute.
    pub async fn show(&self, words: &str) -> Output {
        soon(words, self.command(words).output()).await.expect("the command starts")
    }

    /// The lines that commands have written to a file of their working directory, as soon as there are this many.
    pub async fn lines(&self, file: &str, count: usize) -> Vec<String> {
        let read = || fs::read_to_string(self.folder.file(file)).unwrap_or_default();
        eventually(&format!("{file} has {count} lines"), async || read().matches('\n').count() >= count).await;
        read().lines().map(str::to_owned).collect()
    }

    fn prepared(&self, mut command: Command) -> Command {
        command.envs(self.server.environment()).env("TASKLOCK_URL", self.url());
        command.current_dir(self.folder.path()).kill_on_drop(true);
        command
    }
}

/// Cargo builds the programs of a package before it runs the integration tests.
fn built(name: &str) -> PathBuf {
    let test = env::current_exe().expect("the path of this program");
    test.ancestors().nth(2).expect("a target folder").join(name)
}

/// The exit status.
///
/// # Panics
///
/// If a signal has ended the process.
#[must_use]
pub fn status(output: &Output) -> i32 {
    output.status.code().unwrap_or_else(|| panic!("{output:?}"))
}

/// The text of an output.
#[must_use]
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
