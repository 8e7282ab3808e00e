//! An empty store of each kind, which one version sets up.

use std::sync::OnceLock;

use tasklock::backend::LeaseId;
use tasklock_tests::{
    processes::Worker,
    servers::{
        Folder, RedisServer, Server, built,
        dynamodb::{Emulator, REGION, TABLE},
        etcd::Etcd,
        kubernetes::Kubernetes,
        mysql::MySql,
        postgres::{Postgres, Settings},
        rabbitmq::Broker,
        s3::Minio,
        with_parameters,
    },
    status, text,
};

use crate::peer::{Version, isolated};

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Kind {
    Files,
    Sockets,
    Redis,
    Quorum,
    Postgres,
    DynamoDb,
    RabbitMq,
    Kubernetes,
    S3,
    MySql,
    Etcd,
}

impl Kind {
    pub(crate) fn has_values(self) -> bool {
        !matches!(self, Kind::Quorum | Kind::RabbitMq)
    }

    pub(crate) fn has_tickets(self) -> bool {
        self.has_values() && self.has_ttl()
    }

    /// Whether a lease outlasts its process.
    pub(crate) fn has_ttl(self) -> bool {
        !matches!(self, Kind::Files | Kind::Sockets | Kind::RabbitMq)
    }

    pub(crate) fn counts_waiters(self) -> bool {
        matches!(self, Kind::Redis | Kind::Postgres | Kind::Kubernetes | Kind::S3 | Kind::MySql | Kind::Etcd)
    }
}

pub(crate) struct Store {
    pub(crate) kind: Kind,
    pub(crate) folder: Folder,
    pub(crate) url: String,
    pub(crate) database: Option<Database>,
    _servers: Vec<RedisServer>,
    _emulator: Option<Emulator>,
}

impl Store {
    /// The address has only the options that a busy machine needs, so a changed default fails the tests.
    pub(crate) async fn set_up(kind: Kind, version: &Version) -> Self {
        let (folder, mut servers, mut emulator) = (Folder::new(), Vec::new(), None);
        let mut database = None;
        let url = match kind {
            Kind::Files => format!("file://{}", folder.file("locks").display()),
            Kind::Sockets => format!("socket://{}", folder.file("locks").display()),
            Kind::Redis => {
                servers.push(RedisServer::start());
                format!("{}?timeout=60s", servers[0].plain_url())
            }
            Kind::Quorum => {
                servers.extend((0..3).map(|_| RedisServer::start()));
                let hosts: Vec<_> = servers.iter().map(|server| format!("127.0.0.1:{}", server.port())).collect();
                let url = format!("redis-quorum://{}?timeout=60s", hosts.join(","));
                version.run(&["found-quorum", &url]).await;
                url
            }
            Kind::Postgres => database.insert(Database::set_up(version).await).url("service"),
            Kind::DynamoDb => {
                let endpoint = format!("http://{}", emulator.insert(Emulator::empty()).address());
                version.run(&["create-table", TABLE, REGION, &endpoint]).await;
                format!("dynamodb://{TABLE}?region={REGION}&endpoint={endpoint}")
            }
            // A broker takes long to start, so all tests share one.
            Kind::RabbitMq => format!("{}?timeout=60s&prefix={}", Broker::shared().await.plain_url(), LeaseId::fresh()),
            Kind::Kubernetes => on_shared::<Kubernetes>().await,
            Kind::S3 => on_shared::<Minio>().await,
            Kind::MySql => on_shared::<MySql>().await,
            Kind::Etcd => on_shared::<Etcd>().await,
        };
        Store { kind, folder, url, database, _servers: servers, _emulator: emulator }
    }

    pub(crate) async fn start(&self, version: &Version) -> Worker {
        version.start(&self.url).await
    }

    /// Runs the present command. Returns its exit status and its output.
    pub(crate) async fn tasklock(&self, words: &str) -> (i32, String) {
        let mut command = isolated(&built("tasklock"));
        let output = command.env("TASKLOCK_URL", &self.url).args(words.split(' ')).output().await.unwrap();
        (status(&output), text(&output.stdout).trim_end().to_owned())
    }
}

/// An address with a prefix of its own.
async fn on_shared<S: Server>() -> String {
    with_parameters(&S::shared().await.url(), &format!("prefix={}", LeaseId::fresh()))
}

/// The server of all tests. It does not wait for the disk: a waiter of the first release must confirm its grant in 1 s.
fn server() -> &'static Postgres {
    static SERVER: OnceLock<Postgres> = OnceLock::new();
    SERVER
        .get_or_init(|| Postgres::start(Settings { configuration: vec!["fsync = off".into()], ..Settings::default() }))
}

/// A database on the shared server. Its owner is no superuser, and the role `service` has the documented rights.
pub(crate) struct Database {
    /// Also the name of the owner.
    pub(crate) name: String,
}

impl Database {
    pub(crate) async fn set_up(version: &Version) -> Self {
        let name = format!("db_{}", LeaseId::fresh()).replace('-', "_");
        server().admin(&format!("CREATE ROLE {name} LOGIN")).await;
        server().admin(&format!("CREATE DATABASE {name} OWNER {name}")).await;
        let database = Database { name };
        database.migrate(version).await.finish().await;
        let grants =
            "GRANT USAGE ON SCHEMA tasklock TO service; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service";
        database.query(grants).await;
        database
    }

    pub(crate) fn url(&self, role: &str) -> String {
        format!("postgres://{role}@127.0.0.1:{}/{}?timeout=60s", server().port(), self.name)
    }

    /// Starts a client as the owner, with `migrate=true`.
    pub(crate) async fn migrate(&self, version: &Version) -> Worker {
        version.start(&format!("{}&migrate=true", self.url(&self.name))).await
    }

    /// Runs SQL as the owner. Returns the first column of each row.
    pub(crate) async fn query(&self, sql: &str) -> Vec<String> {
        use tasklock::postgres::tokio_postgres::{NoTls, SimpleQueryMessage, connect};

        let address = format!("host=127.0.0.1 port={} user={1} dbname={1}", server().port(), self.name);
        let (client, connection) = connect(&address, NoTls).await.unwrap();
        tokio::spawn(connection);
        let first_column = |message| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        };
        client.simple_query(sql).await.unwrap().into_iter().filter_map(first_column).collect()
    }
}
