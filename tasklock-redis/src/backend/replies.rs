//! Turns the answers of the script into replies to core.

use std::{sync::Arc, time::Duration};

use tasklock_core::{
    FencingToken, Ttl,
    backend::{
        AcquireReply, BackendError, Busy, Claim, Grant, Intent, Mono, RenewReply, Request, ReservedTokens, StepResult,
        Validity,
    },
    inspect::{Holder, LockState, Owner},
};

use crate::{
    backend::lock::{RedisLock, first_ttl},
    layout::{keys::slot_of, records::Record},
    protocol::step::{HolderRecord, LockAnswer},
};

/// How long a provisional grant lasts, and how long a waiter keeps its position without polling. The script has the
/// same values.
const PROVISIONAL: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(30);
/// The time between two polls if the server has stopped sending notifications.
const POLL: Duration = Duration::from_millis(250);

impl RedisLock {
    pub(super) fn reply_to(
        &self,
        request: &Request,
        sent: Mono,
        was_known: bool,
        answer: LockAnswer,
    ) -> StepResult<AcquireReply> {
        match answer {
            LockAnswer::Yes { token } | LockAnswer::Member { token, .. } => {
                if request.intent != Intent::Try {
                    self.inbox.note_granted(request.lease_id, was_known, token);
                }
                let grant = Self::grant(request, sent, token);
                let LockAnswer::Member { member, .. } = answer else { return Ok(AcquireReply::Granted(grant)) };
                Ok(AcquireReply::Granted(grant.of_member(member.into())))
            }
            LockAnswer::Withdrawn => {
                self.inbox.forget(request.lease_id);
                Err(BackendError::fatal("redis: this acquisition was already withdrawn"))
            }
            LockAnswer::No => Ok(AcquireReply::NoMember),
            answer => Ok(AcquireReply::Busy(self.busy_reply(request, &answer))),
        }
    }

    pub(crate) fn busy_reply(&self, request: &Request, answer: &LockAnswer) -> Busy {
        let LockAnswer::Held { holder, count, now, last, again: poll_in, .. } = answer else { return Busy::default() };
        let record = Record::parse(&holder.record);
        if request.intent != Intent::Try {
            let token = last.or(record.as_ref().map(|record| record.token)).unwrap_or(0);
            self.inbox.note_busy(request.lease_id, token);
        }
        let left = holder.left();
        let rank = u32::try_from(*count).unwrap_or(0);
        let mut usual = usual_poll_in(left, rank, request.intent);
        let awaits_subscription =
            request.intent != Intent::Try && self.nodes.awaits_subscription(|| slot_of(&request.key));
        if !self.capabilities.notifies || self.nodes.lacks_notifications() || awaits_subscription {
            // Poll more often without notifications. If the capabilities lack `notifies`, core also polls as the option
            // `retry` specifies. The server may resume notifications later, and a poll must then find each provisional
            // grant.
            usual = usual.min(if self.capabilities.notifies { POLL } else { PROVISIONAL / 2 });
        }
        let retry_in = poll_in.map_or(usual, |poll_in| usual.min(Duration::from_millis(poll_in)));
        let holder = record.map(|record| Arc::new(record.holder(*now, left)));
        Busy::new(holder, Some(retry_in)).position(rank).needs_release(request.intent != Intent::Try)
    }

    pub(crate) fn renew_reply(&self, claim: &Claim, sent: Mono, answer: &LockAnswer) -> RenewReply {
        let until = Validity::Until(claim.ttl.duration().map_or(Mono::NEVER, |ttl| sent.after(ttl)));
        let held = |token| {
            self.releases.in_use.lasts(claim.lease_id, claim.ttl);
            RenewReply::held(until, Some(FencingToken::new(token)))
        };
        match *answer {
            LockAnswer::Yes { token } => held(token),
            LockAnswer::Reserved { token, first, waiters } => {
                let reserved = claim.reserve.map(|count| ReservedTokens { first: FencingToken::new(first), count });
                held(token).with_reserved(reserved).with_waiters(waiters)
            }
            _ => {
                self.inbox.forget(claim.lease_id);
                self.releases.in_use.note_loss(claim.lease_id);
                RenewReply::NotHeld
            }
        }
    }

    /// Returns the grant for a request that was sent at this time. The lease lasts at least a ttl from then, even if
    /// the request repeats an earlier one.
    pub(crate) fn grant(request: &Request, sent: Mono, token: u64) -> Grant {
        let until = first_ttl(request.ttl).duration().map_or(Mono::NEVER, |ttl| sent.after(ttl));
        let grant = Grant::new(Some(FencingToken::new(token)), Validity::Until(until));
        if request.ttl == Ttl::Never { grant.provisional() } else { grant }
    }
}

impl LockAnswer {
    /// Returns the state of the lock, from the answer to an inspection.
    pub(super) fn state(self) -> LockState {
        let LockAnswer::Held { holder, others, count, now, .. } = self else {
            return LockState::default();
        };
        let others = others.iter().filter_map(|other| other.holder(now)).collect();
        LockState::new(holder.holder(now), u64::try_from(count).ok()).shared_with(others)
    }
}

impl HolderRecord {
    fn left(&self) -> Option<Duration> {
        u64::try_from(self.left).ok().map(Duration::from_millis)
    }

    fn holder(&self, now: u64) -> Option<Arc<Holder>> {
        let holder = match self.record.as_str() {
            "" => return None,
            // Report an unknown holder for a malformed record: the key exists, so the lock is not free.
            text => Record::parse(text).map_or_else(
                || Holder::new(Owner::recorded("unknown", "", 0, "")).remaining(self.left()),
                |record| record.holder(now, self.left()),
            ),
        };
        Some(Arc::new(holder))
    }
}

/// Returns when a waiter polls without a notification. The first waiter polls when the holder's lease ends, and each
/// further waiter 1 s later than the one ahead. A new waiter polls within 1 s, because the script relies on that
/// instead of notifying it. All polls are early enough to keep the position.
fn usual_poll_in(left: Option<Duration>, rank: u32, intent: Intent) -> Duration {
    let longest = if matches!(intent, Intent::Poll { .. }) { LEASE / 3 } else { PROVISIONAL };
    left.map_or(longest, |left| left.saturating_add(PROVISIONAL.saturating_mul(rank)))
        .clamp(Duration::from_millis(1), longest)
}

/// Parses the bytes as a RESP reply, and decodes it as the answer to each kind of step.
#[cfg(any(test, fuzzing))]
pub fn fuzz(reply: &[u8]) {
    use crate::{
        layout::{keys::OwnerKey, members::Client},
        protocol::{
            call::ScriptStep as _,
            pools::parse_acquisition,
            step::{Action, Step},
        },
    };

    let Ok(value) = redis::parse_redis_value(reply) else { return };
    let claim =
        Claim::for_release(tasklock_core::__private::stored_key("key"), tasklock_core::backend::LeaseId::from_u128(1));
    let renewal = Action::Renew { grant: Client::new().grant(&claim), mode: claim.mode, ttl: 1, reserve: None };
    let owner = OwnerKey::of(&claim.key);
    let steps = [renewal, Action::Inspect, Action::Value, Action::Revoke { lease_id: None }].map(|action| Step {
        owner: owner.clone(),
        slot: None,
        action,
    });
    let answers = steps.iter().filter_map(|step| step.answer(value.clone())?.ok());
    for answer in answers.chain(parse_acquisition(&value)) {
        answer.state().holders().for_each(|holder| _ = holder.to_string());
    }
}
