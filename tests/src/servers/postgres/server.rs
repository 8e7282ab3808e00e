//! A Postgres server.

use std::{fs, io::Write, ops::Deref, path::Path, process::Command, sync::LazyLock};

use tokio_postgres::{Client, NoTls};

use super::programs::{command, hand_over};
use crate::{
    eventually,
    servers::{Folder, PATIENT, Process, free_port, make_certificates, program, run},
};

/// `initdb` takes seconds, so each server gets a copy of one data folder. The process only removes that folder at the end.
static TEMPLATE: LazyLock<Process> = LazyLock::new(|| {
    let folder = Folder::for_server();
    fs::write(folder.file("roles.sql"), "CREATE ROLE service LOGIN\n").expect("a file");
    hand_over(&folder);
    let options = "-D data -U postgres -A trust -E UTF8 --locale=C.UTF-8 --no-sync";
    run(command(&folder, "initdb").args(options.split(' ')));
    let roles = fs::File::open(folder.file("roles.sql")).expect("a file");
    run(command(&folder, "postgres").args(["--single", "-D", "data", "postgres"]).stdin(roles));
    let mut idle = program("sleep");
    idle.arg("infinity");
    Process::start(folder, idle, || true)
});

/// What a server is started with.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Whether the server accepts TLS, with a certificate for `localhost`.
    pub tls: bool,
    /// Further lines of `postgresql.conf`.
    pub configuration: Vec<String>,
    /// The port, in place of a free one.
    pub port: Option<u16>,
}

/// A server with its own port and folder. The server ends when dropped, or with the test process.
///
/// The role `postgres` is a superuser. The role `service` can log in and has no other rights.
#[derive(Debug)]
pub struct Postgres {
    process: Process,
    port: u16,
}

impl Deref for Postgres {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl Postgres {
    /// A server for one test, without the schema. Its folder has the certificates, and the data in the subfolder `data`.
    #[must_use]
    pub fn start(settings: Settings) -> Self {
        let folder = Folder::for_server();
        if settings.tls {
            make_certificates(&folder);
        }
        run(Command::new("cp").arg("-a").arg(TEMPLATE.folder().file("data")).arg(folder.path()));
        Self::in_folder(folder, &settings)
    }

    fn in_folder(folder: Folder, settings: &Settings) -> Self {
        let (port, status) = (settings.port.unwrap_or_else(free_port), folder.file("data/postmaster.pid"));
        configure(&folder, port, settings);
        hand_over(&folder);
        let mut postgres = command(&folder, "postgres");
        // SIGTERM would wait for all clients. SIGKILL would leave shared memory behind.
        postgres.args(["-D", "data"]).envs([("STOP_SIGNAL", "INT"), ("KILL_SIGNAL", "QUIT")]);
        let is_ready = move || fs::read_to_string(&status).is_ok_and(|status| status.trim_end().ends_with("\nready"));
        Postgres { process: Process::start(folder, postgres, is_ready), port }
    }

    /// Starts a replica of this server. The replica only reads until it is promoted.
    ///
    /// # Panics
    ///
    /// If the replica does not start.
    #[must_use]
    pub fn replica(&self) -> Self {
        Self::replica_of(&self.admin_url(), &Settings::default())
    }

    /// Starts a replica of the server with this address.
    #[must_use]
    pub fn replica_of(admin_url: &str, settings: &Settings) -> Self {
        let folder = Folder::for_server();
        hand_over(&folder);
        let options = ["-D", "data", "--write-recovery-conf", "--checkpoint=fast", "--no-sync", "-d"];
        run(command(&folder, "pg_basebackup").args(options).arg(admin_url));
        Self::in_folder(folder, settings)
    }

    /// Starts a replica, and waits until commits wait for it.
    pub async fn synchronous_standby(&self) -> Self {
        let standby = self.replica();
        self.wait_for_standby().await;
        standby
    }

    /// Makes commits wait for a replica that has been started.
    pub async fn wait_for_standby(&self) {
        self.set("synchronous_standby_names", "*").await;
        let is_synchronous = "SELECT FROM pg_stat_replication WHERE sync_state = 'sync'";
        eventually("a synchronous standby", async || self.count(is_synchronous).await == 1).await;
    }

    /// Lets this replica replay all that `primary` has committed, and then cuts its stream. So it misses all later commits.
    ///
    /// # Panics
    ///
    /// If one of the servers does not answer.
    pub async fn fall_behind(&self, primary: &Self) {
        // This commit flushes those that have not waited for the disk.
        primary.admin("SELECT pg_logical_emit_message(true, '', '')").await;
        let flushed = primary.client().await.query_one("SELECT pg_current_wal_flush_lsn()::text", &[]).await;
        let position: String = flushed.expect("a position").get(0);
        let has_replayed = format!("SELECT WHERE pg_last_wal_replay_lsn() >= '{position}'");
        eventually("the replica has caught up", async || self.count(&has_replayed).await == 1).await;
        self.set("primary_conninfo", "").await;
        eventually("the stream ends", async || self.count("SELECT FROM pg_stat_wal_receiver").await == 0).await;
    }

    /// Makes this replica a primary, and waits until it accepts writes.
    pub async fn promote(&self) {
        self.admin("SELECT pg_promote()").await;
    }

    /// Sets the length of the quarantine, also of a running one. Replicas copy the setting.
    pub async fn set_quarantine(&self, seconds: u32) {
        self.admin(&format!("SELECT setval('tasklock.quarantine_seconds', {seconds})")).await;
    }

    /// Changes a setting of the running server, and waits until new sessions have it.
    pub async fn set(&self, name: &str, value: &str) {
        self.admin(&format!("ALTER SYSTEM SET {name} = '{value}'")).await;
        self.admin("SELECT pg_reload_conf()").await;
        let is_set = format!("SELECT WHERE current_setting('{name}') = '{value}'");
        eventually("a new setting", async || self.count(&is_set).await == 1).await;
    }

    /// Restarts the server with further lines of `postgresql.conf`, and with these rules first in `pg_hba.conf`.
    ///
    /// # Panics
    ///
    /// If the server does not run, or does not start again.
    pub fn reconfigure(&self, configuration: &[&str], rules: &[&str]) {
        self.stop();
        let configuration = configuration.iter().map(|line| (*line).to_owned()).collect();
        configure(self.folder(), self.port, &Settings { configuration, ..Settings::default() });
        let file = self.folder().file("data/pg_hba.conf");
        let before = fs::read_to_string(&file).expect("the rules");
        fs::write(file, format!("{}\n{before}", rules.join("\n"))).expect("the rules");
        hand_over(self.folder());
        self.restart();
    }

    /// [`plain_url`](Self::plain_url) with a time limit for a busy machine.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}?{PATIENT}", self.plain_url())
    }

    /// The address for the role `service`.
    #[must_use]
    pub fn plain_url(&self) -> String {
        format!("postgres://service@127.0.0.1:{}/postgres", self.port)
    }

    /// The address for the superuser.
    #[must_use]
    pub fn admin_url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// The address for the role `service` by TLS. The client verifies the server's certificate.
    #[must_use]
    pub fn tls_url(&self) -> String {
        let authority = self.folder().file("ca.pem");
        let parameters = format!("sslmode=verify-full&sslrootcert={}", authority.display());
        format!("postgres://service@localhost:{}/postgres?{parameters}", self.port)
    }

    /// The folder of the server's Unix socket.
    #[must_use]
    pub fn socket_folder(&self) -> &Path {
        self.folder().path()
    }

    /// The server's port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Runs SQL as superuser.
    ///
    /// # Panics
    ///
    /// If a statement fails.
    pub async fn admin(&self, sql: &str) {
        self.client().await.batch_execute(sql).await.unwrap_or_else(|e| panic!("{sql}: {e:?}"));
    }

    /// The number of rows of a query, as superuser.
    ///
    /// # Panics
    ///
    /// If the query fails.
    pub async fn count(&self, sql: &str) -> usize {
        self.client().await.query(sql, &[]).await.unwrap_or_else(|e| panic!("{sql}: {e:?}")).len()
    }

    /// A new connection as superuser.
    ///
    /// # Panics
    ///
    /// If the server refuses the connection.
    pub async fn client(&self) -> Client {
        let (client, connection) = tokio_postgres::connect(&self.admin_url(), NoTls).await.expect("a connection");
        // The client's next call reports an error of the connection.
        tokio::spawn(async move { drop(connection.await) });
        client
    }
}

fn configure(folder: &Folder, port: u16, settings: &Settings) {
    let mut lines = vec![
        format!("port = {port}"),
        "listen_addresses = '127.0.0.1'".to_owned(),
        format!("unix_socket_directories = '{}'", folder.path().display()),
        "max_connections = 400".to_owned(),
        "shared_buffers = 64MB".to_owned(),
    ];
    if settings.tls {
        let file = |name: &str| folder.file(name).display().to_string();
        lines.push("ssl = on".to_owned());
        lines.push(format!("ssl_cert_file = '{}'", file("server.pem")));
        lines.push(format!("ssl_key_file = '{}'", file("server.key")));
    }
    lines.extend(settings.configuration.iter().cloned());
    let file = fs::OpenOptions::new().append(true).open(folder.file("data/postgresql.conf"));
    writeln!(file.expect("a configuration"), "{}", lines.join("\n")).expect("a configuration");
}
