//! The stored form of a holder.

use std::{sync::Arc, time::Duration};

use tasklock_core::{
    FencingToken,
    backend::LeaseId,
    inspect::{Holder, Owner},
};

use super::{
    escaping::{escape, unescape},
    members::lease_id_of,
};

/// Returns the stored form of an owner: `pid host application name`, with escaped spaces.
pub(crate) fn names_of(owner: &Owner) -> Arc<str> {
    let mut names = owner.pid().to_string();
    for text in [owner.host(), owner.application(), owner.name()] {
        names.push(' ');
        for c in text.chars() {
            if c == ' ' || c == '%' || c.is_control() {
                escape(&mut names, c);
            } else {
                names.push(c);
            }
        }
    }
    names.into()
}

/// A stored holder: `member token since lease names`, with `since` in ms of the server's clock. The vote of a quorum
/// has no `lease`.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(super) lease_id: Option<LeaseId>,
    pub(crate) token: u64,
    pub(super) since: u64,
    pub(super) lease: Option<Lease>,
    pub(super) owner: Owner,
}

/// The field `lease` of a record, from which the time of the holder's last activity is derived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lease {
    /// The ttl in ms, which started at the last activity.
    Lasts(u64),
    /// The lease does not expire. `@` precedes the server's time of the last activity.
    HeardAt(u64),
}

impl Record {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(5, ' ');
        let member = parts.next()?;
        let token = parts.next()?;
        let since = parts.next()?;
        let lease = parts.next()?;
        let lease = match lease.strip_prefix('@') {
            Some(heard) => Lease::HeardAt(heard.parse().ok()?),
            None => Lease::Lasts(lease.parse().ok()?),
        };
        Self::of(member, token, since, Some(lease), parts.next()?)
    }

    /// Parses the vote of a quorum.
    pub(crate) fn without_lease(text: &str) -> Option<Self> {
        let mut parts = text.splitn(4, ' ');
        Self::of(parts.next()?, parts.next()?, parts.next()?, None, parts.next()?)
    }

    fn of(member: &str, token: &str, since: &str, lease: Option<Lease>, names: &str) -> Option<Self> {
        let lease_id = lease_id_of(member);
        let token = token.parse().ok()?;
        let since = since.parse().ok()?;
        let mut names = names.split(' ');
        let pid = names.next()?.parse().unwrap_or(0);
        let mut text = || unescape(names.next().unwrap_or_default());
        let host = text();
        let application = text();
        let name = text();
        Some(Record { lease_id, token, since, lease, owner: Owner::recorded(name, host, pid, application) })
    }

    /// Returns the holder at `now` by the server's clock. `left` is the rest of the lease, or `None` if it does not
    /// expire.
    pub(crate) fn holder(&self, now: u64, left: Option<Duration>) -> Holder {
        let held = Duration::from_millis(now.saturating_sub(self.since));
        let silent = match (self.lease, left) {
            (Some(Lease::Lasts(lease)), Some(left)) => Some(Duration::from_millis(lease).saturating_sub(left)),
            (Some(Lease::HeardAt(heard)), _) => Some(Duration::from_millis(now.saturating_sub(heard))),
            // Somebody has removed the expiry of the key.
            (Some(Lease::Lasts(_)), None) | (None, _) => None,
        };
        let holder = Holder::new(self.owner.clone()).held(held).remaining(left).token(FencingToken::new(self.token));
        match self.lease_id.zip(silent) {
            Some((lease_id, silent)) => holder.last_heard(lease_id, silent),
            None => holder,
        }
    }
}
