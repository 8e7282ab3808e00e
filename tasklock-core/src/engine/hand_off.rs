//! Hand-off: a lease goes from one task of the process to the next, without a release at the store.
//!
//! The store reserves fencing tokens, so that each task has a higher token than the one before. The renewal that
//! reserves them also returns how many requests of other processes wait. If there are any, this process serves one more
//! round of its own waiters, and then releases the lease.

use std::time::Duration;

use super::call::Renewal;
use crate::{backend::ReservedTokens, model::token::FencingToken, runtime::clock::Mono};

/// After this time the process checks again whether other processes wait.
const CHECK_AFTER: Duration = Duration::from_millis(10);
/// The most tasks that receive the lease once other processes wait.
const LAST_ROUND: u32 = 64;
const MAX_RESERVED_TOKENS: u32 = 8192;

/// The hand-offs that a lease may still make. Most leases make none, and have no reservation.
#[derive(Debug, Default)]
pub(super) struct HandOffs {
    reservation: Option<Box<Reservation>>,
    /// How many more tasks may receive the lease. `None` if no other process waits.
    pub(super) last_round: Option<u32>,
}

/// The tokens that the last renewal has reserved.
#[derive(Debug)]
struct Reservation {
    tokens: ReservedTokens,
    used: u32,
    /// When to check again whether other processes wait.
    check_at: Mono,
}

impl HandOffs {
    /// No task receives the lease from now on.
    pub(super) fn stop(&mut self) {
        self.last_round = Some(0);
    }

    /// Whether the next task can have a token without a call to the store.
    pub(super) fn has_token(&self, now: Mono) -> bool {
        self.reservation.as_ref().is_some_and(|last| last.used < last.tokens.count.get() && now < last.check_at)
    }

    /// How many tokens to reserve next: about twice as many as were used.
    pub(super) fn next_reservation(&self, waiters: usize) -> u32 {
        match &self.reservation {
            None => (waiters as u32).clamp(1, LAST_ROUND),
            Some(last) => (last.used * 2).clamp(1, MAX_RESERVED_TOKENS),
        }
    }

    /// Stores the tokens that a renewal has reserved, and returns the next task's token. `None` if the process has to
    /// release the lease.
    pub(super) fn refill(&mut self, now: Mono, renewal: &Renewal, waiters: usize) -> Option<FencingToken> {
        let tokens = renewal.reserved.filter(|_| waiters > 0)?;
        self.last_round = match (renewal.waiters, &self.reservation) {
            (0, _) => None,
            (_, None) => Some((waiters as u32).min(LAST_ROUND)),
            _ => return None,
        };
        self.reservation = Some(Box::new(Reservation { tokens, used: 0, check_at: now.after(CHECK_AFTER) }));
        self.take_token()
    }

    pub(super) fn take_token(&mut self) -> Option<FencingToken> {
        let Reservation { tokens, used, .. } = self.reservation.as_deref_mut()?;
        let token = FencingToken::new(tokens.first.get() + u64::from(*used));
        *used += 1;
        if let Some(left) = &mut self.last_round {
            *left -= 1;
        }
        Some(token)
    }
}
