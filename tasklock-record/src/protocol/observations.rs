//! [`Observations`]: how long each holder has gone without a renewal, measured by the clock of this process.

use std::{collections::HashMap, time::Duration};

use tasklock_core::backend::Mono;

use crate::record::{Id, Lease, Record};

/// A lease's ID, token and renewal count, which together change with each grant and renewal. The record's version is
/// unsuitable, because waiters change it too.
type Heartbeat = (Id, u64, u64);

/// What this process has seen of one key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observations {
    first_seen: HashMap<Heartbeat, Mono>,
    /// The record's token, and when it was first seen.
    token: Option<(u64, Mono)>,
}

impl Observations {
    /// Notes a record that has arrived before `now`.
    pub(crate) fn note(&mut self, record: &Record, now: Mono) {
        let first_seen = |heartbeat| (heartbeat, self.first_seen.get(&heartbeat).copied().unwrap_or(now));
        self.first_seen = record.holders.iter().map(heartbeat).map(first_seen).collect();
        self.token = self.token.filter(|(token, _)| *token == record.token).or(Some((record.token, now)));
    }

    /// Returns for how long this holder has certainly been silent.
    pub(crate) fn silence(&self, lease: &Lease, now: Mono) -> Duration {
        self.first_seen.get(&heartbeat(lease)).map_or(Duration::ZERO, |seen| now.since(*seen))
    }

    /// Returns for how long the lock has certainly had no new holder.
    pub(crate) fn since_last_grant(&self, now: Mono) -> Duration {
        self.token.map_or(Duration::ZERO, |(_, seen)| now.since(seen))
    }
}

fn heartbeat(lease: &Lease) -> Heartbeat {
    (lease.id, lease.token, lease.renewals)
}
