//! The ttls that the store may have for one lease.
//!
//! An extension changes the ttl. If its outcome is unknown, the extension may still reach the store, after later
//! renewals. The holder must then rely on the shortest ttl, and a release must be repeated for the longest.

use std::time::Duration;

#[derive(Debug)]
pub(super) struct Ttls {
    /// The ttl of the next renewal.
    pub(super) current: Duration,
    /// The shortest and the longest ttl of all calls with an unknown outcome, as long as the lease exists.
    possible: Option<Box<(Duration, Duration)>>,
}

impl Ttls {
    pub(super) fn new(ttl: Duration) -> Self {
        Ttls { current: ttl, possible: None }
    }

    /// Records that the store has applied this ttl.
    pub(super) fn confirm(&mut self, ttl: Duration) {
        self.current = ttl;
    }

    /// Records that a call with this ttl has an unknown outcome.
    pub(super) fn doubt(&mut self, ttl: Duration) {
        let possible = self.possible.get_or_insert_with(|| Box::new((ttl, ttl)));
        **possible = (possible.0.min(ttl), possible.1.max(ttl));
    }

    /// The ttl that a holder may rely on.
    pub(super) fn reliable(&self) -> Duration {
        self.possible.as_ref().map_or(self.current, |possible| possible.0.min(self.current))
    }

    /// The longest ttl that the store may have.
    pub(super) fn longest(&self) -> Duration {
        self.possible.as_ref().map_or(self.current, |possible| possible.1.max(self.current))
    }

    /// Whether no call in doubt can give the lease another ttl than this one.
    pub(super) fn can_only_become(&self, ttl: Duration) -> bool {
        self.possible.as_ref().is_none_or(|possible| **possible == (ttl, ttl))
    }
}
