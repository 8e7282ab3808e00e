//! Collects the effects of a step. A store in memory answers attempts and releases at once.

use std::time::Duration;

use tasklock_core::{
    RetryPolicy,
    backend::{LeaseId, Mono},
    engine::{Answer, Call, CallId, Effect, Effects, Member, StoreCall, steady_backoff},
};

use crate::{clock::TrueTime, ids::lease_id, store::Store};

/// A step with more effects does not end.
const MOST_EFFECTS: usize = 10_000;

pub(super) struct Receiver<'a> {
    pub(super) effects: &'a mut Vec<Effect>,
    pub(super) store: Option<&'a mut Store>,
    /// The calls that the store has answered. For a new grant, also its member of a pool.
    pub(super) answered: Vec<(CallId, Option<Option<Member>>)>,
    pub(super) true_now: TrueTime,
    pub(super) now: Mono,
    pub(super) process: usize,
    /// The number of the engine's state.
    pub(super) state: u64,
    pub(super) next_lease: &'a mut u64,
    pub(super) found_held: &'a mut u32,
}

impl Effects for Receiver<'_> {
    fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    fn new_lease_id(&mut self) -> LeaseId {
        let id = lease_id(self.process, self.state, *self.next_lease);
        *self.next_lease += 1;
        id
    }

    fn call(&mut self, call: &StoreCall) -> Option<Answer> {
        self.effects.push(Effect::Call(call.clone()));
        assert!(self.effects.len() < MOST_EFFECTS, "a step does not end: {call:?}");
        let store = self.store.as_mut()?;
        if !matches!(call.call, Call::TryAcquire { .. } | Call::Release { .. }) {
            return None;
        }
        let before = store.holders.len();
        let answer = store.answer(self.true_now, self.process, call, self.now);
        let is_new = store.holders.len() > before;
        *self.found_held += u32::from(matches!(answer, Answer::Busy { .. }));
        self.answered.push((call.id, is_new.then(|| store.holders.last().and_then(|holder| holder.member.clone()))));
        Some(answer)
    }

    fn backoff(&mut self, retry: &RetryPolicy, attempts: u32) -> Duration {
        // The time varies enough for a random length: three quarters to five quarters.
        let eighths = 6 + (self.now.as_nanos() >> 10) as u32 % 5;
        steady_backoff(retry, attempts) / 8 * eighths
    }
}
