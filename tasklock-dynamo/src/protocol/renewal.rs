//! Renews or downgrades a lease, and raises its [stamp](crate::layout::stamp).

use std::{sync::Arc, time::Duration};

use aws_sdk_dynamodb::types::ReturnValue;
use tasklock_core::{
    __private::reply_within,
    FencingToken,
    backend::{Claim, Mode, RenewReply},
};

use super::{CONFLICT, Locks, MAX_WRITES, observations::Observation};
use crate::{
    connection::{Snapshot, Written},
    error::DynamoError,
    layout::{
        Change, StoredLease,
        group::MAX_REMOVED_PER_WRITE,
        stamp::{Stamp, StampCheck},
    },
};

/// A renewal may take an eighth of the ttl, and at most `MAX_RENEWAL_TIME`. Core receives the replies of a batch
/// together, so one slow renewal delays the others.
const RENEWAL_TTL_DIVISOR: u32 = 8;
const MAX_RENEWAL_TIME: Duration = Duration::from_secs(4);

/// A renewal that DynamoDB has carried out.
struct Renewed {
    check: StampCheck,
    token: Option<FencingToken>,
}

impl Locks {
    pub(crate) async fn renew(&self, claim: &Claim) -> Result<RenewReply, DynamoError> {
        match self.write_renewal(claim).await? {
            None => Ok(RenewReply::NotHeld),
            Some(Renewed { check: StampCheck::Good(validity), token }) => Ok(RenewReply::held(validity, token)),
            Some(_) => self.repair_stamp(claim).await,
        }
    }

    /// Renews a lease again, after a write whose stamp was stale or unconfirmed.
    pub(super) async fn repair_stamp(&self, claim: &Claim) -> Result<RenewReply, DynamoError> {
        // The first write may have shortened the ttl, so no error may say that the call had no effect.
        let in_doubt = |error: DynamoError| DynamoError::Unanswered {
            action: "UpdateItem",
            message: format!("the second write of a renewal failed: {error}"),
        };
        for _ in 0..MAX_WRITES {
            let renewed = self.write_renewal(claim).await.map_err(in_doubt)?;
            let Some(Renewed { check, token }) = renewed else { return Ok(RenewReply::NotHeld) };
            // If this stamp is stale too, the store is slow, and a further write would gain nothing.
            if let StampCheck::Good(validity) | StampCheck::Stale(validity) = check {
                return Ok(RenewReply::held(validity, token));
            }
        }
        Err(in_doubt(CONFLICT))
    }

    /// Writes a renewal, and retries if the item has changed. Returns `None` if the lease is lost.
    async fn write_renewal(&self, claim: &Claim) -> Result<Option<Renewed>, DynamoError> {
        let ttl = claim.ttl.duration();
        let limit = ttl.map_or(MAX_RENEWAL_TIME, |ttl| (ttl / RENEWAL_TTL_DIVISOR).min(MAX_RENEWAL_TIME));
        // A group member needs the updated item to find dead members. A claim without a token needs it so that the
        // caller can compare the stored token.
        let needs_item = claim.mode != Mode::Exclusive || claim.token.is_none();
        let reply = if needs_item { ReturnValue::AllNew } else { ReturnValue::None };
        let mut seen = self.observations.last(&claim.key);
        for _ in 0..MAX_WRITES {
            let sent = self.now();
            let (change, stamp) = self.renewal(claim, seen.as_deref());
            let write = self.connection.write_with_time(claim.key.as_str(), change, reply.clone());
            let (written, time) =
                reply_within(limit, write).await.ok_or_else(|| DynamoError::unanswered_write(limit))??;
            let token = match written {
                Written::Done(None) => claim.token,
                Written::Done(item) => {
                    let after = self.observe(&claim.key, item.as_ref())?;
                    after.lock.holder(claim.lease_id).map(|holder| FencingToken::new(holder.token))
                }
                Written::Refused(item) => {
                    let Some(present) = self.item_if_held(claim, item).await? else { return Ok(None) };
                    seen = Some(present);
                    continue;
                }
            };
            return Ok(Some(Renewed { check: stamp.check(ttl, sent, time), token }));
        }
        Err(CONFLICT)
    }

    /// Returns the current item after a renewal failed its condition, or `None` if the lease is lost. The condition can
    /// also fail for a held lease, if the group has changed or the stored stamp is later.
    pub(super) async fn item_if_held(
        &self,
        claim: &Claim,
        item: Option<Snapshot>,
    ) -> Result<Option<Arc<Observation>>, DynamoError> {
        Ok(self.refusal(claim, item).await?.filter(|seen| lease_of(claim, seen).is_some()))
    }

    /// Returns the write that is most likely to renew this lease, based on the last item seen, and the stamp of that
    /// write.
    pub(super) fn renewal(&self, claim: &Claim, seen: Option<&Observation>) -> (Change, Stamp) {
        let stamp = self.connection.clock().stamp_for_renewal(self.now());
        let Some((seen, lease)) = seen.and_then(|seen| Some((seen, lease_of(claim, seen)?))) else {
            return match claim.mode {
                Mode::Exclusive => (Change::renew(claim, stamp), stamp),
                _ => (Change::renew_member(claim, None, stamp), stamp),
            };
        };
        let stamp = stamp.at_least(lease.stamp);
        let change = match &seen.lock.group {
            Some(group) => {
                let others = seen.dead().filter(|dead| dead.heartbeat.lease_id != claim.lease_id);
                let dead: Vec<_> = others.take(MAX_REMOVED_PER_WRITE).collect();
                Change::renew_member(claim, Some((group, &dead)), stamp)
            }
            None if claim.mode == Mode::Shared => Change::downgrade(lease, claim.ttl.duration(), stamp),
            None => Change::renew(claim, stamp),
        };
        (change, stamp)
    }
}

/// Returns the stored lease that matches the claim's lease ID and token.
///
/// A different token means that the lease ended, and a delayed copy of its attempt acquired the lock again. Other
/// clients may have held the lock in between.
fn lease_of<'a>(claim: &Claim, seen: &'a Observation) -> Option<&'a StoredLease> {
    seen.lock.holder(claim.lease_id).filter(|lease| claim.matches_token(FencingToken::new(lease.token)))
}
