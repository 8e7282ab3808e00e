//! The table. Its columns and its [`Mark`] are part of format 1.

use std::{fmt, time::Duration};

/// The name and the type of each column, and whether it is the primary key, as `SHOW COLUMNS` prints them.
const COLUMNS: [[&str; 3]; 3] =
    [["lock_key", "varbinary(1200)", "PRI"], ["version", "binary(16)", ""], ["record", "mediumblob", ""]];

/// The value of `@@server_id`, which differs between the servers of one replication.
pub(crate) type ServerId = u32;

/// The row that names the primary server. A replica that finds another server there has been promoted.
///
/// The column `version` has the server's ID, in big-endian order. The column `record` has the time in decimal
/// microseconds. That is no valid record, so the lists and sweeps of every version skip the row.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    pub(crate) server: ServerId,
    /// When a client noticed the server's promotion, since 1970. Zero for the first server.
    pub(crate) promoted: Duration,
}

impl Mark {
    /// No lock has a line break in its key.
    pub(crate) const KEY: &str = "tasklock\nserver";

    pub(crate) fn of_first(server: ServerId) -> Self {
        Mark { server, promoted: Duration::ZERO }
    }

    pub(crate) fn decode(version: u128, record: &str) -> Option<Self> {
        Some(Mark { server: version.try_into().ok()?, promoted: Duration::from_micros(record.parse().ok()?) })
    }

    /// Returns the columns `version` and `record`.
    pub(crate) fn encode(self) -> (u128, String) {
        (self.server.into(), self.promoted.as_micros().to_string())
    }
}

/// The name of a table. It needs no escaping between backticks or quotes.
#[derive(Clone, Debug)]
pub(crate) struct Table(String);

impl Table {
    pub(crate) const NAME_HINT: &str = "write 1 to 64 letters, digits, `_` or `-`";

    pub(crate) fn named(name: &str) -> Option<Self> {
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        (is_plain && (1..=64).contains(&name.len())).then(|| Table(name.to_owned()))
    }

    pub(crate) fn name(&self) -> &str {
        &self.0
    }

    /// Returns the `CREATE TABLE` statement. It sets `ROW_FORMAT=DYNAMIC`, because older formats limit a key to 767
    /// bytes.
    pub(crate) fn definition(&self) -> String {
        format!(
            "CREATE TABLE IF NOT EXISTS {self} (\n  lock_key VARBINARY(1200) NOT NULL PRIMARY KEY,\n  version BINARY(16) NOT \
             NULL,\n  record MEDIUMBLOB NOT NULL\n) ENGINE=InnoDB ROW_FORMAT=DYNAMIC"
        )
    }

    pub(crate) fn grant(&self) -> String {
        format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {self} TO 'service'@'%'")
    }

    /// Returns whether the rows of `SHOW COLUMNS` fit. With another primary key, two creates of one key could succeed.
    pub(crate) fn has_layout(columns: &[[String; 3]]) -> bool {
        let is_present = |[name, kind, _]: &[&str; 3]| columns.iter().any(|found| found[..2] == [*name, *kind]);
        let mut primary = columns.iter().filter(|[.., key]| key == "PRI");
        COLUMNS.iter().all(is_present)
            && primary.next().is_some_and(|key| *key == COLUMNS[0])
            && primary.next().is_none()
    }
}

impl Default for Table {
    fn default() -> Self {
        Table("tasklock".to_owned())
    }
}

/// Quotes the name for use in a statement.
impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.0)
    }
}
