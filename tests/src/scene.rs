//! [`Scene`]: the clients and processes of one test.

use std::ops::Deref;

use tasklock::{Locker, LockerBuilder, backend::LeaseId, testing::AnyLock};

use crate::{
    Shell, eventually,
    processes::Worker,
    servers::{Server, built, with_parameters},
};

/// A server with a prefix that no other test uses. A scene is also a [`Shell`] for that server and prefix.
#[derive(Debug)]
pub struct Scene<'a> {
    server: &'a dyn Server,
    prefix: String,
    shell: Shell,
}

#[allow(clippy::missing_panics_doc)]
impl<'a> Scene<'a> {
    /// A scene on this server.
    pub fn on(server: &'a dyn Server) -> Self {
        let shell = Shell { environment: server.environment(), ..Shell::new(String::new()) };
        let scene = Scene { server, prefix: format!("test-{}", LeaseId::fresh()), shell };
        scene.at(with_parameters(&server.url(), server.parameters()))
    }

    /// Uses another address of the server, such as that of a user with fewer rights.
    #[must_use]
    pub fn at(mut self, url: impl AsRef<str>) -> Self {
        self.shell.url = with_parameters(url.as_ref(), &format!("prefix={}", self.prefix));
        self
    }

    /// The prefix of all keys.
    #[must_use]
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// A new client.
    pub async fn backend(&self) -> AnyLock {
        self.server.backend(&self.url).await
    }

    /// A locker with a new client.
    pub async fn locker(&self) -> Locker {
        self.locker_at(&self.url).await
    }

    /// A locker with a new client of another address of the server.
    pub async fn locker_at(&self, url: &str) -> Locker {
        self.builder_at(url).await.build().expect("a locker")
    }

    /// As [`locker_at`](Self::locker_at), with settings to follow.
    pub async fn builder_at(&self, url: &str) -> LockerBuilder {
        Locker::builder(self.server.backend(url).await).prefix(&*self.prefix)
    }

    /// Starts a worker whose leases have this ttl, such as `2s`.
    pub async fn worker(&self, ttl: &str) -> Worker {
        let mut command = self.program(built("worker"));
        command.env("TASKLOCK_URL", with_parameters(&self.url, &format!("ttl={ttl}")));
        Worker::ready(command).await
    }
}

impl Deref for Scene<'_> {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

/// Waits until the wait queue at the store has this length. `lock` also counts its own waiters, even before they reach
/// the store, so pass another locker if their arrival matters.
pub async fn until_waiting(lock: &Locker, key: &str, count: u64) {
    let has_length = async || lock.inspect(key).await.is_ok_and(|state| state.waiters == Some(count));
    eventually(&format!("{key} has {count} waiters"), has_length).await;
}
