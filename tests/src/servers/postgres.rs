//! Postgres servers and connection poolers for tests.

mod bouncer;
mod pgpool;
mod programs;
mod server;

pub use self::{
    bouncer::Bouncer,
    pgpool::Pgpool,
    server::{Postgres, Settings},
};

/// The code of the page on connection pools.
#[cfg(feature = "postgres")]
#[allow(missing_docs)]
pub mod pools {
    include!(concat!(env!("OUT_DIR"), "/postgres-pools.rs"));
}

/// The code of `docs/protecting-data.md` for sqlx.
#[cfg(feature = "postgres")]
#[allow(missing_docs)]
pub mod late_writes {
    include!(concat!(env!("OUT_DIR"), "/late-writes.rs"));
}

use futures_util::future::LocalBoxFuture;
use tasklock::{
    Locker, LockerBuilder,
    postgres::{PostgresConfig, PostgresLock, SCHEMA},
};

use super::{Durable, PATIENT, Remote, Server};

/// The script of revision 1, as it was released.
pub const FIRST_REVISION: &str = include_str!("../../revisions/1.sql");

/// The script of revision 2.
pub const SECOND_REVISION: &str = include_str!("../../revisions/2.sql");

/// The address for the role `service` at a port of this machine, such as that of a proxy.
#[must_use]
pub fn url_at(port: u16) -> String {
    format!("postgres://service@127.0.0.1:{port}/postgres")
}

impl Server for Postgres {
    async fn start() -> Self {
        own_server().await
    }

    fn url(&self) -> String {
        self.url()
    }

    fn plain_url(&self) -> String {
        self.plain_url()
    }

    fn parameters(&self) -> &'static str {
        PATIENT
    }
}

impl Remote for Postgres {
    fn port(&self) -> u16 {
        self.port()
    }

    fn url_at(&self, port: u16) -> String {
        url_at(port)
    }
}

impl Durable for Postgres {
    fn kill(&self) {
        (**self).kill();
    }

    fn restart(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { (**self).restart() })
    }
}

/// The server that all tests of a program share, with the schema and the rights of a service.
pub async fn shared() -> &'static Postgres {
    Postgres::shared().await
}

/// A server for one test, with the schema and the rights of a service.
pub async fn own_server() -> Postgres {
    let server = Postgres::start(Settings::default());
    prepare(&server).await;
    server
}

/// Creates the schema, and grants the role `service` what `schema.sql` says.
pub async fn prepare(server: &Postgres) {
    server.admin(SCHEMA).await;
    server.admin("GRANT USAGE ON SCHEMA tasklock TO service").await;
    server.admin("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service").await;
}

/// Connects a backend.
///
/// # Panics
///
/// If the address is invalid, or the server does not answer.
pub async fn client(url: &str) -> PostgresLock {
    PostgresConfig::from_url(url).expect("an address").connect().await.expect("a connection")
}

/// A locker with connections of its own, and without a prefix.
pub async fn locker(url: &str) -> Locker {
    builder(url).await.build().expect("a locker")
}

/// As [`locker`], with settings to follow.
pub async fn builder(url: &str) -> LockerBuilder {
    Locker::builder(client(url).await).prefix("")
}
