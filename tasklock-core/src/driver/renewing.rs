//! Sends the renewals of held leases: many in one call, and without giving up a slow one.
//!
//! A renewal without a reply at its time limit is *overdue*. Its connection may be dead, so the engine sends further renewals. But
//! the store may only be slow, so the driver keeps waiting for one overdue renewal of each lease, until the deadline.

use std::{cmp::Reverse, pin::pin, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::{sync::oneshot, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    driver::{Driver, Unanswered},
    followup::Followup,
    hold::Place,
    store::{PendingCall, Reply, caught, claim, no_answer},
};
use crate::{
    backend::{Claim, RenewReply, StepResult},
    clock::Mono,
    connect::{CallContext, Priority},
    engine::{Call, Input, StoreCall},
};

/// How many leases one call renews, by the number of renewals in a row that failed. So one lease that hangs at the store cannot
/// cost other leases their renewals.
const BATCHES: [usize; 3] = [512, 8, 1];

type Replies = Vec<StepResult<RenewReply>>;

impl Driver {
    pub(super) fn renew_in_batches(self: &Arc<Self>, mut renewals: Vec<PendingCall>) {
        // One call has one time limit, so the limits of its renewals differ by less than a factor of 2.
        let kind = |PendingCall { call, is_kept, .. }: &PendingCall| {
            (call.failures, call.within.as_nanos().checked_ilog2(), *is_kept)
        };
        // Batches are taken from the end.
        renewals.sort_by_key(|call| Reverse(kind(call)));
        while let Some(first) = renewals.last().map(kind) {
            let size = BATCHES[BATCHES.len().min(first.0 as usize + 1) - 1];
            let alike = renewals.iter().rev().take(size).take_while(|call| kind(call) == first).count();
            let calls = renewals.split_off(renewals.len() - alike);
            self.services.runtime.spawn(renew_together(Unanswered { driver: self.clone(), calls }));
        }
    }

    /// Returns a signal that completes when the lease no longer needs this renewal.
    fn keep_overdue(&self, place: Place, call: &StoreCall) -> oneshot::Receiver<()> {
        let (stop, stopped) = oneshot::channel();
        if let Some(slot) = self.stripes.at(place.stripe.into()).slot(place.slot) {
            slot.tasks.overdue_ended(call.id.lease);
            slot.tasks.extras_mut().overdue.push((call.id.lease, stop));
        }
        stopped
    }

    /// Passes the reply to an overdue renewal to the engine.
    fn renewed_late(self: &Arc<Self>, (place, call): &(Place, StoreCall), sent: Mono, reply: Reply) {
        let (mut followup, now) = (Followup::default(), self.now());
        let mut stripe = self.stripes.at(place.stripe.into());
        // The slot may belong to another key by now.
        let slot = stripe.slot(place.slot).filter(|slot| slot.state.lease_ids().any(|id| id == call.id.lease));
        if let (Some(slot), Call::Renew { ttl, .. }, None) = (slot, call.call, &reply.error) {
            slot.tasks.note(&self.services, now, call, &reply, &mut followup);
            let input = Input::RenewedLate { lease: call.id.lease, sent, ttl, answer: reply.answer };
            stripe.step(&self.services, *place, now, input, &mut followup);
        }
        drop(stripe);
        self.finish(&mut followup);
    }
}

async fn renew_together(mut unanswered: Unanswered) {
    let driver = unanswered.driver.clone();
    let _renewing = driver.services.alarm.renewing();
    let calls = &unanswered.calls;
    let claims: Vec<_> = calls.iter().map(|call| claim(&call.key, &call.call)).collect();
    let (is_kept, is_slow) = (calls.iter().all(|call| call.is_kept), calls.iter().any(|call| call.call.is_slow));
    let within = calls.iter().map(|call| call.call.within).min().unwrap_or_default();
    let longest = calls.iter().map(|call| call.call.longest).max().unwrap_or_default();
    let (overdue, sent) = (CancellationToken::new(), driver.now());
    let context =
        if is_kept { CallContext::of_renewal(overdue.clone(), is_slow) } else { CallContext::new(Priority::Held) };
    let mut renewal = pin!(context.scope(renew(&driver, &claims)));
    if let Ok(Some(replies)) = timeout(within, overdue.run_until_cancelled(&mut renewal)).await {
        return answer(&mut unanswered, &claims, replies, within);
    }
    overdue.cancel();
    let late: Vec<_> = calls.iter().filter(|_| is_kept).map(|call| (call.place, call.call.clone())).collect();
    let stopped: Vec<_> = late.iter().map(|(place, call)| driver.keep_overdue(*place, call)).collect();
    let waited = within.min(driver.now().since(sent));
    answer(&mut unanswered, &claims, Vec::new(), waited);
    let replies = tokio::select! {
        biased;
        _ = join_all(stopped) => return,
        replies = timeout(longest.saturating_sub(waited), renewal) => replies.unwrap_or_default(),
    };
    for ((call, claim), reply) in late.iter().zip(&claims).zip(replies) {
        driver.renewed_late(call, sent, Reply::renewed(reply, claim));
    }
}

async fn renew(driver: &Driver, claims: &[Claim]) -> Replies {
    let replies = caught(driver.backend().renew(claims)).await.unwrap_or_else(|panic| vec![Err(panic); claims.len()]);
    if replies.iter().any(Result::is_ok) {
        driver.services.liveness.answered(driver.now());
    }
    replies
}

fn answer(unanswered: &mut Unanswered, claims: &[Claim], mut replies: Replies, waited: Duration) {
    replies.truncate(claims.len());
    // A backend may return too few.
    (replies.len()..claims.len()).for_each(|_| unanswered.answer_last(no_answer(waited)));
    for (reply, claim) in replies.into_iter().zip(claims).rev() {
        unanswered.answer_last(Reply::renewed(reply, claim));
    }
}
