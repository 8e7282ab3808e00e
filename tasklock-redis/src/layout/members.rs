//! The IDs of a client, of its acquisitions and of its grants, and the channels for its notifications.

use std::fmt::{self, Write as _};

use tasklock_core::{
    FencingToken,
    backend::{Claim, LeaseId},
};

use super::slot::Slot;

pub(crate) const INBOX: &str = "tasklock:1:inbox:";

/// The ID of this process at the store: 128 random bits, written like a lease ID. They name the channel for its
/// notifications.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client(pub(super) LeaseId);

/// The ID of one acquisition of a client. Its text is `client.lease_id`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemberId {
    client: LeaseId,
    lease_id: LeaseId,
}

/// Identifies one grant by the first fields of its record: member and token. Without a token, it matches any grant of
/// the member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrantId {
    member: MemberId,
    token: Option<FencingToken>,
}

impl Client {
    /// The placeholder client ID of parked leases, which belong to no client.
    pub(crate) const NOBODY: Client = Client(LeaseId::from_u128(0));

    pub(crate) fn new() -> Self {
        Client(LeaseId::fresh())
    }

    pub(crate) fn member(self, lease_id: LeaseId) -> MemberId {
        MemberId { client: self.0, lease_id }
    }

    pub(crate) fn grant(self, claim: &Claim) -> GrantId {
        GrantId { member: self.member(claim.lease_id), token: claim.token }
    }

    /// Returns the lease ID in the record of a holder, if the lease belongs to this client.
    pub(crate) fn lease_in(self, record: &str) -> Option<LeaseId> {
        let (member, _) = record.split_once(' ')?;
        lease_id_of(member).filter(|lease_id| self.member(*lease_id).to_string() == member)
    }

    pub(crate) fn id(self) -> LeaseId {
        self.0
    }

    pub(crate) fn inbox(self) -> String {
        format!("{INBOX}{}", self.0)
    }

    /// Returns the channel for grants in one slot of a cluster. The channel is in that slot.
    pub(crate) fn inbox_of(self, slot: Slot) -> String {
        format!("{INBOX}{{{}}}{}", slot.tag(), self.0)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.client.fmt(f)?;
        f.write_char('.')?;
        self.lease_id.fmt(f)
    }
}

impl redis::ToRedisArgs for MemberId {
    fn write_redis_args<W: ?Sized + redis::RedisWrite>(&self, out: &mut W) {
        out.write_arg_fmt(self);
    }
}

impl fmt::Display for GrantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.member.fmt(f)?;
        self.token.map_or(Ok(()), |token| write!(f, " {}", token.get()))
    }
}

impl redis::ToRedisArgs for GrantId {
    fn write_redis_args<W: ?Sized + redis::RedisWrite>(&self, out: &mut W) {
        out.write_arg_fmt(self);
    }
}

pub(crate) fn slot_of_inbox(channel: &str) -> Option<Slot> {
    let (tag, _) = channel.strip_prefix(INBOX)?.strip_prefix('{')?.split_once('}')?;
    Some(Slot::of_tag(tag))
}

pub(crate) fn lease_id_of(member: &str) -> Option<LeaseId> {
    u128::from_str_radix(member.split_once('.')?.1, 16).ok().map(LeaseId::from_u128)
}
