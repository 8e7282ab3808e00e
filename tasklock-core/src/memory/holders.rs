//! [`Holders`]: the leases of one key.

use std::{
    collections::{BTreeMap, HashMap},
    mem,
};

use crate::{
    backend::{Grant, Validity},
    model::{
        holder::{Holder, Owner},
        lease_id::LeaseId,
        token::FencingToken,
    },
    runtime::clock::Mono,
};

/// The leases of one key. Nearly every key has a single holder, which is stored inline to avoid an allocation.
#[derive(Default)]
pub(super) enum Holders {
    #[default]
    None,
    One(MemoryLease),
    Several(Box<Several>),
}

/// The leases of a key with several holders. They are indexed, because there may be too many to scan in frequent
/// operations.
pub(super) struct Several {
    /// In the order of their grants.
    by_token: BTreeMap<FencingToken, MemoryLease>,
    tokens: HashMap<LeaseId, FencingToken>,
    /// No lease expires before this time.
    expires: Mono,
}

pub(super) struct MemoryLease {
    pub(super) lease_id: LeaseId,
    pub(super) token: FencingToken,
    owner: Owner,
    pub(super) since: Mono,
    /// After a change to an earlier time, call [`Holders::expires_by`].
    pub(super) expires: Mono,
    /// When the holder last acquired, polled or renewed.
    pub(super) heard: Mono,
}

impl Holders {
    pub(super) fn len(&self) -> usize {
        match self {
            Holders::None => 0,
            Holders::One(_) => 1,
            Holders::Several(several) => several.by_token.len(),
        }
    }

    /// All leases, also the expired ones.
    pub(super) fn iter(&self) -> impl Iterator<Item = &MemoryLease> {
        let (one, several) = match self {
            Holders::None => (None, None),
            Holders::One(held) => (Some(held), None),
            Holders::Several(several) => (None, Some(several.by_token.values())),
        };
        one.into_iter().chain(several.into_iter().flatten())
    }

    pub(super) fn live(&self, now: Mono) -> impl Iterator<Item = &MemoryLease> {
        self.iter().filter(move |held| held.expires > now)
    }

    pub(super) fn get(&self, lease_id: LeaseId) -> Option<&MemoryLease> {
        match self {
            Holders::One(held) if held.lease_id == lease_id => Some(held),
            Holders::Several(several) => several.by_token.get(several.tokens.get(&lease_id)?),
            _ => None,
        }
    }

    pub(super) fn get_mut(&mut self, lease_id: LeaseId) -> Option<&mut MemoryLease> {
        match self {
            Holders::One(held) if held.lease_id == lease_id => Some(held),
            Holders::Several(several) => several.by_token.get_mut(several.tokens.get(&lease_id)?),
            _ => None,
        }
    }

    pub(super) fn push(&mut self, held: MemoryLease) {
        let mut several = match mem::take(self) {
            Holders::None => return *self = Holders::One(held),
            Holders::One(first) => {
                let tokens = HashMap::from([(first.lease_id, first.token)]);
                let expires = first.expires;
                Box::new(Several { by_token: BTreeMap::from([(first.token, first)]), tokens, expires })
            }
            Holders::Several(several) => several,
        };
        several.expires = several.expires.min(held.expires);
        several.tokens.insert(held.lease_id, held.token);
        several.by_token.insert(held.token, held);
        *self = Holders::Several(several);
    }

    /// Returns the token of the removed lease, if this lease ID was a holder.
    pub(super) fn remove(&mut self, lease_id: LeaseId) -> Option<FencingToken> {
        let removed = self.get(lease_id)?.token;
        match self {
            Holders::Several(several) if several.tokens.len() > 1 => {
                several.tokens.remove(&lease_id).and_then(|token| several.by_token.remove(&token));
            }
            _ => *self = Holders::None,
        }
        Some(removed)
    }

    /// Records that a lease now expires at `time`, which may lower the cached earliest expiry.
    pub(super) fn expires_by(&mut self, time: Mono) {
        if let Holders::Several(several) = self {
            several.expires = several.expires.min(time);
        }
    }

    /// Returns the leases that have expired. The caller removes them.
    pub(super) fn expired(&mut self, now: Mono) -> Vec<LeaseId> {
        if matches!(self, Holders::Several(several) if now < several.expires) {
            return Vec::new();
        }
        let next = self.live(now).map(|held| held.expires).min().unwrap_or(Mono::NEVER);
        if let Holders::Several(several) = self {
            several.expires = next;
        }
        self.iter().filter(|held| held.expires <= now).map(|held| held.lease_id).collect()
    }
}

impl MemoryLease {
    pub(super) fn new(token: &mut u64, lease_id: LeaseId, owner: Owner, since: Mono, expires: Mono) -> Self {
        *token += 1;
        MemoryLease { lease_id, token: FencingToken::new(*token), owner, since, expires, heard: since }
    }

    pub(super) fn grant(&self) -> Grant {
        Grant::new(Some(self.token), Validity::Until(self.expires))
    }

    pub(super) fn holder(&self, now: Mono) -> Holder {
        let remaining = (self.expires != Mono::NEVER).then(|| self.expires.since(now));
        let holder = Holder::new(self.owner.clone()).held(now.since(self.since)).remaining(remaining).token(self.token);
        holder.last_heard(self.lease_id, now.since(self.heard))
    }
}
