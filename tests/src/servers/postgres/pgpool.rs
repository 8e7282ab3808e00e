//! A load balancer for reads.

use std::fs;

use super::{
    programs::{command, hand_over},
    server::Postgres,
};
use crate::servers::{Folder, PATIENT, Process, free_port};

/// A Pgpool-II that sends each query to the standby if it can. It ends when dropped, or with the test process.
#[derive(Debug)]
pub struct Pgpool {
    _process: Process,
    port: u16,
}

impl Pgpool {
    /// Starts a balancer for these two servers.
    ///
    /// # Panics
    ///
    /// If the balancer does not start.
    #[must_use]
    pub fn start(primary: &Postgres, standby: &Postgres) -> Self {
        let folder = Folder::for_server();
        let port = free_port();
        let path = folder.path().display();
        let backend = |number: u8, server: &Postgres| {
            let port = server.port();
            format!(
                "backend_hostname{number} = '127.0.0.1'\nbackend_port{number} = {port}\nbackend_weight{number} = {number}"
            )
        };
        let lines = [
            "backend_clustering_mode = 'streaming_replication'".to_owned(),
            backend(0, primary),
            backend(1, standby),
            format!(
                "listen_addresses = '127.0.0.1'\nport = {port}\npcp_listen_addresses = ''\npcp_port = {}",
                free_port()
            ),
            // Version 4.4 has renamed the first setting.
            format!("socket_dir = '{path}'\nunix_socket_directories = '{path}'\npcp_socket_dir = '{path}'"),
            format!("logdir = '{path}'\npid_file_name = '{path}/pid'\npool_passwd = ''"),
            // Pgpool-II then takes every other function for a read.
            "write_function_list = 'nextval,setval'".to_owned(),
            "sr_check_user = 'postgres'\nnum_init_children = 16\n".to_owned(),
        ];
        fs::write(folder.file("pgpool.conf"), lines.join("\n")).expect("a file");
        hand_over(&folder);
        let mut pgpool = command(&folder, "pgpool");
        pgpool.args(["--dont-detach", "--config-file"]).arg(folder.file("pgpool.conf"));
        // SIGKILL would leave shared memory behind.
        pgpool.env("KILL_SIGNAL", "QUIT");
        let log = folder.file("log");
        let is_ready = move || fs::read_to_string(&log).is_ok_and(|log| log.contains("successfully started"));
        Pgpool { _process: Process::start(folder, pgpool, is_ready), port }
    }

    /// The address for the role `service`, with a time limit for a busy machine.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://service@127.0.0.1:{}/postgres?{PATIENT}", self.port)
    }
}
