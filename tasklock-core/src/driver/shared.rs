//! [`Shared`]: everything that the lockers, guards and background tasks of one store share.

use std::{
    fmt,
    ops::Deref,
    sync::{Arc, atomic::Ordering},
};

use tokio::{sync::oneshot, time::timeout};

use super::{
    after::After,
    calls::{PendingCall, Reply, claim, no_answer},
    env::{Env, caught},
    hold::{Hold, Place},
    own_call::{Caller, OwnCall, Run},
    shard::{Shard, Slot},
    tasks::{Extension, PICK_UP},
};
use crate::{
    clock::Mono,
    engine::{Answer, Call, Change, Input, StoreCall, TaskId},
    error::{BackendError, LockError},
    key::name::Key,
    mode::Mode,
    options::Ttl,
    shards::Shards,
};

pub(crate) struct Shared {
    env: Env,
    /// Each task waits in the store's queue.
    pub(super) strict: bool,
    pub(super) shards: Shards<Shard>,
}

impl Deref for Shared {
    type Target = Env;

    fn deref(&self) -> &Env {
        &self.env
    }
}

impl Shared {
    pub(super) fn new(env: Env, strict: bool) -> Self {
        Shared { env, strict, shards: Shards::new(Shard::new) }
    }

    pub(super) fn input(self: &Arc<Self>, place: Place, input: Input) {
        let mut after = After::default();
        self.shards.at(place.shard.into()).step(self, place, self.clock.now(), input, &mut after);
        self.finish(&mut after);
    }

    /// Passes an input to every lock in use.
    pub(super) fn input_to_all(self: &Arc<Self>, input: &Input) {
        for place in self.in_use() {
            self.input(place, input.clone());
        }
    }

    pub(super) fn in_use(&self) -> Vec<Place> {
        let of_shard = |(number, shard): (usize, std::sync::MutexGuard<'_, Shard>)| -> Vec<_> {
            shard.in_use().map(|(slot, _)| Place { shard: number as u16, slot }).collect()
        };
        self.shards.iter().enumerate().flat_map(of_shard).collect()
    }

    /// Does what a step has left to do. Calls run in tasks of their own.
    pub(super) fn finish(self: &Arc<Self>, after: &mut After) {
        after.finish(self, |call| spawn(self, call));
    }

    /// Lets a task make the call that it needs, if no other task needs the lock.
    pub(super) fn own_call(self: &Arc<Self>, slot: &mut Slot, now: Mono, after: &mut After) -> Option<Caller> {
        let StoreCall { call, options, .. } = &after.calls.last()?.call;
        // With strict order and in pools, tasks with other slots may need the lock, too.
        let is_alone = slot.tasks.is_alone() && !self.strict && options.mode != Mode::Member;
        if !is_alone || !matches!(call, Call::TryAcquire { .. } | Call::Release { .. }) {
            return None;
        }
        let call = OwnCall::new(&self.runtime, run(self, after.calls.pop()?));
        slot.own_call = Some(call.clone());
        // The timer moves the call to the runtime if the task hangs.
        slot.tasks.check_at = slot.tasks.check_at.min(now.after(PICK_UP));
        Some(Caller(call))
    }

    pub(super) fn answered(self: &Arc<Self>, call: PendingCall, reply: Reply) {
        let (mut after, now) = (After::default(), self.clock.now());
        let mut shard = self.shards.at(call.place.shard.into());
        if let Some(slot) = shard.slot(call.place.slot) {
            slot.tasks.note(self, now, &call.call, &reply, &mut after);
            shard.step(self, call.place, now, Input::Answered(call.call.id, reply.answer), &mut after);
            if self.gone.load(Ordering::Acquire) {
                // No timer will repeat a call that has failed.
                shard.step(self, call.place, now, Input::Recheck, &mut after);
            }
        }
        drop(shard);
        self.finish(&mut after);
    }

    /// A task no longer waits for the lock.
    pub(super) fn leave(self: &Arc<Self>, place: Place, task: TaskId) {
        let (mut after, now) = (After::default(), self.clock.now());
        let mut shard = self.shards.at(place.shard.into());
        if let Some(slot) = shard.slot(place.slot) {
            slot.tasks.is_done(task);
            shard.step(self, place, now, Input::Cancelled(task), &mut after);
        }
        drop(shard);
        self.finish(&mut after);
    }

    /// Renews the lease now, with this change.
    pub(crate) async fn extend(
        self: &Arc<Self>,
        hold: &Hold,
        change: Change,
        value: Option<(String, Ttl)>,
    ) -> Result<(), LockError> {
        let (reply, extended) = oneshot::channel();
        let (mut after, now) = (After::default(), self.clock.now());
        {
            let mut shard = self.shards.at(hold.place.shard.into());
            if let Some(slot) = shard.slot(hold.place.slot) {
                if let Some(input) = slot.tasks.extend(Extension { task: hold.task, change, value, reply }) {
                    shard.step(self, hold.place, now, input, &mut after);
                }
            }
        }
        self.finish(&mut after);
        match extended.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(Some(error))) => Err(error.into()),
            Ok(Err(None)) | Err(_) => Err(hold.lost_error()),
        }
    }

    /// Ends all leases of `key`, as if the store had lost them.
    #[cfg(feature = "testing")]
    pub(crate) fn lose_all(self: &Arc<Self>, key: &Key, reason: crate::ending::LossReason) -> usize {
        let mut lost = 0;
        for place in self.in_use() {
            let leases: Vec<_> = match self.shards.at(place.shard.into()).slot(place.slot) {
                Some(slot) if slot.tasks.key == *key => slot.tasks.holds().map(|(_, lease)| lease).collect(),
                _ => continue,
            };
            lost += leases.len();
            leases.into_iter().for_each(|lease| self.input(place, Input::Lost(lease, reason)));
        }
        lost
    }

    /// Whether tasks of this process wait for this lock, or hold it.
    pub(crate) fn is_in_use(&self, key: &Key) -> bool {
        let mut shard = self.shards.of(key);
        shard.find(key).and_then(|slot| shard.slot(slot)).is_some_and(|slot| slot.is_in_use())
    }
}

/// Makes a call in the locker's runtime, and passes its answer to the engine.
pub(super) fn spawn(shared: &Arc<Shared>, call: PendingCall) {
    shared.runtime.spawn(run(shared, call));
}

fn run(shared: &Arc<Shared>, call: PendingCall) -> Run {
    let mut unanswered = Unanswered { shared: shared.clone(), calls: vec![call] };
    Box::pin(async move {
        let Some(call) = unanswered.calls.first_mut() else { return };
        let shared = &unanswered.shared;
        let stopped = call.stopped.take();
        let answer = timeout(call.call.within, async { caught(shared.call(call)).await.unwrap_or_else(Reply::from) });
        let reply = match stopped {
            None => answer.await.unwrap_or_else(|_| no_answer(call.call.within)),
            Some(stopped) => tokio::select! {
                biased;
                reply = answer => reply.unwrap_or_else(|_| Answer::Retry.into()),
                _ = stopped => Answer::Retry.into(),
            },
        };
        unanswered.answer_last(reply);
    })
}

/// Renews several leases with one call.
pub(super) async fn renew_together(shared: Arc<Shared>, calls: Vec<PendingCall>) {
    let mut unanswered = Unanswered { shared, calls };
    let calls = &unanswered.calls;
    let claims: Vec<_> = calls.iter().map(|call| claim(&call.key, &call.call)).collect();
    let within = calls.iter().map(|call| call.call.within).min().unwrap_or_default();
    let mut replies = match timeout(within, caught(unanswered.shared.backend.renew(&claims))).await {
        Ok(replies) => replies.unwrap_or_else(|panic| vec![Err(panic); claims.len()]),
        Err(_) => Vec::new(),
    };
    replies.truncate(claims.len());
    // A backend may return too few.
    (replies.len()..claims.len()).for_each(|_| unanswered.answer_last(no_answer(within)));
    for (reply, claim) in replies.into_iter().zip(&claims).rev() {
        unanswered.answer_last(Reply::renewed(reply, claim));
    }
}

/// Calls under way. If their task ends with the runtime, the engine still receives an answer to each.
struct Unanswered {
    shared: Arc<Shared>,
    calls: Vec<PendingCall>,
}

impl Unanswered {
    fn answer_last(&mut self, reply: Reply) {
        if let Some(call) = self.calls.pop() {
            self.shared.answered(call, reply);
        }
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        while !self.calls.is_empty() {
            self.answer_last(BackendError::unknown("the runtime of the locker ended during the call").into());
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("backend", &self.backend).finish_non_exhaustive()
    }
}
