//! A connection pooler.

use std::fs;

use super::{
    programs::{command, hand_over},
    server::Postgres,
};
use crate::servers::{Folder, PATIENT, Process, accepts, free_port};

/// A `pgbouncer`, by default in transaction mode. The pooler ends when dropped, or with the test process.
#[derive(Debug)]
pub struct Bouncer {
    _process: Process,
    port: u16,
}

impl Bouncer {
    /// Starts a pooler that forwards the roles and databases of this server.
    ///
    /// # Panics
    ///
    /// If the pooler does not start.
    #[must_use]
    pub fn start(server: &Postgres) -> Self {
        Self::before(server.port(), None)
    }

    /// Starts a pooler for the server at this port. With a password, the role `service` needs it.
    ///
    /// # Panics
    ///
    /// If the pooler does not start.
    #[must_use]
    pub fn before(server: u16, password: Option<&str>) -> Self {
        Self::with(server, password, "pool_mode = transaction\ndefault_pool_size = 8")
    }

    /// Starts a pooler with pgbouncer's own defaults: session mode, and 20 connections to the server at this port.
    ///
    /// # Panics
    ///
    /// If the pooler does not start.
    #[must_use]
    pub fn in_session_mode(server: u16) -> Self {
        Self::with(server, None, "")
    }

    fn with(server: u16, password: Option<&str>, pool_settings: &str) -> Self {
        let (method, password) = password.map_or(("trust", ""), |password| ("scram-sha-256", password));
        let (folder, port) = (Folder::for_server(), free_port());
        let configuration = format!(
            "[databases]\n\
             * = host=127.0.0.1 port={server}\n\
             [pgbouncer]\n\
             listen_addr = 127.0.0.1\n\
             listen_port = {port}\n\
             unix_socket_dir =\n\
             auth_type = {method}\n\
             auth_file = users\n\
             {pool_settings}\n\
             max_client_conn = 500\n\
             ; By default, pgbouncer reconnects only 15 s after a failure.\n\
             server_login_retry = 0.2\n"
        );
        fs::write(folder.file("pgbouncer.ini"), configuration).expect("a file");
        fs::write(folder.file("users"), format!("\"postgres\" \"\"\n\"service\" \"{password}\"\n")).expect("a file");
        hand_over(&folder);
        let mut pgbouncer = command(&folder, "pgbouncer");
        pgbouncer.arg("pgbouncer.ini");
        Bouncer { _process: Process::start(folder, pgbouncer, move || accepts(port)), port }
    }

    /// [`plain_url`](Self::plain_url) with a time limit for a busy machine.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}?{PATIENT}", self.plain_url())
    }

    /// The pooler's port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The address for the role `service`.
    #[must_use]
    pub fn plain_url(&self) -> String {
        format!("postgres://service@127.0.0.1:{}/postgres", self.port)
    }
}
