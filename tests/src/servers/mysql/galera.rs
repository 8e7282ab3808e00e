//! MariaDB as a node of a Galera cluster.

use std::{env, fs, process::Command};

use super::{MySql, install};
use crate::servers::{
    Folder, program, run,
    search::{self, GALERA},
};

/// Nodes copy their data with the daemon of rsync, which never writes as root.
const USER: &str = "nobody";
/// The scripts for that copy. That user may be unable to read them in their own folder.
const SCRIPTS: [&str; 2] = ["wsrep_sst_rsync", "wsrep_sst_common"];

/// Small files, and what the manual demands.
const SETTINGS: &str = "[mariadbd]
skip_name_resolve
innodb_log_file_size = 8M
binlog_format = ROW
wsrep_on = ON
wsrep_provider_options = gcache.size=8M";

impl MySql {
    /// Starts a node on a host of its own. The first of `members` founds the cluster, and the others copy its data. It needs root.
    ///
    /// # Panics
    ///
    /// If the node does not start.
    #[must_use]
    pub fn of_galera(address: &str, members: &[String]) -> Self {
        let folder = Folder::for_server();
        let file = folder.file("my.cnf");
        let configure = |members: &[String]| {
            let addresses =
                format!("wsrep_node_address = {address}\nwsrep_cluster_address = gcomm://{}", members.join(","));
            fs::write(&file, format!("{SETTINGS}\nwsrep_provider = {GALERA}\n{addresses}\n")).expect("a file");
        };
        let is_founder = address == members[0];
        if is_founder {
            install(&folder);
            configure(&[]);
        } else {
            fs::create_dir(folder.file("data")).expect("a folder");
            configure(members);
        }
        for script in SCRIPTS {
            fs::copy(program(script).get_program(), folder.file(script)).expect("a copy");
        }
        run(Command::new("chown").args(["-R", USER]).arg(folder.path()));

        let mut command = program("mariadbd");
        command.arg(format!("--defaults-file={}", file.display())).arg(format!("--user={USER}"));
        // With different IDs, the nodes would keep each other in quarantine if Galera were not exempt.
        let index = members.iter().position(|member| member == address).expect("a member");
        command.arg(format!("--server-id={}", index + 1));
        let folders = [folder.path().to_owned()].into_iter().chain(search::folders());
        command.env("PATH", env::join_paths(folders).expect("folders"));
        let node = Self::spawn(folder, command);
        if is_founder {
            node.create_schema();
            // After a restart, the founder must join the others.
            configure(members);
        }
        node
    }
}
