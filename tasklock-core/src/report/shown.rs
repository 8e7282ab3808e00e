//! [`Shown`]: a key in the log, in a span or in a metric.

use std::fmt;

use crate::model::key::name::Key;

/// Displays a key. With the option `redact_keys`, displays a hash that identifies the key within this process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shown<'a> {
    pub(super) key: &'a Key,
    pub(super) redact: bool,
}

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.redact { write!(f, "#{:016x}", self.key.hash64()) } else { f.write_str(self.key.name()) }
    }
}
