//! A primary server with a replica.

use super::MySql;
use crate::{eventually, servers::Folder};

const ROWS: &str = "SELECT HEX(version), MD5(record) FROM shop.tasklock ORDER BY lock_key";

impl MySql {
    /// Starts a primary with the ID 1, and its replica with the ID 2. Both get these further options.
    #[must_use]
    pub fn with_replica(options: &[&str]) -> (Self, Self) {
        let start = |own: &[&str]| MySql::with(Folder::for_server(), &[own, options].concat());
        let primary = start(&["--server-id=1", "--log-bin=binlog"]);
        let replica = start(&["--server-id=2", "--read-only", "--relay-log=relay"]);
        primary.admin("SET sql_log_bin = 0; CREATE USER copier; GRANT REPLICATION SLAVE ON *.* TO copier");
        let source = format!("MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'copier'", primary.port);
        replica.admin(&format!("CHANGE MASTER TO {source}; START REPLICA"));
        (primary, replica)
    }

    /// Lets this replica copy the table of `primary`, and then stops its replication. So it misses all later writes.
    pub async fn fall_behind(&self, primary: &Self) {
        eventually("the replica has caught up", async || self.admin(ROWS) == primary.admin(ROWS)).await;
        self.admin("STOP REPLICA");
    }

    /// Makes this replica a primary.
    pub fn promote(&self) {
        self.admin("STOP REPLICA; SET GLOBAL read_only = 0");
    }
}
