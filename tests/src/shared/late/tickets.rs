//! The ticket of one case. Its calls are retried, so a late request must fail none of them.

use std::time::{Duration, Instant};

use tasklock::{
    FencingToken, LockError, Locker, Ticket,
    inspect::LockState,
    locks::{ReleaseOutcome, ResumedGuard},
};

use super::{
    history::{Check, Holder},
    programs::Use,
};
use crate::shared::LONG;

/// Longer than a lease, so that a late call with the ttl of the old lease shows.
const PARKED_FOR: Duration = Duration::from_secs(LONG.as_secs() * 3);

pub(super) struct Bearer {
    ticket: Ticket,
    state: State,
}

enum State {
    /// The ticket has not begun, or has ended.
    WithoutLock,
    Parked {
        until: Instant,
    },
    Resumed(ResumedGuard),
}

impl Bearer {
    pub(super) fn new() -> Self {
        Bearer { ticket: Ticket::new(PARKED_FOR).expect("a ticket"), state: State::WithoutLock }
    }

    pub(super) async fn park(&mut self, holder: Holder) -> Check {
        let until = Instant::now() + PARKED_FOR;
        match holder.guard.park(&self.ticket, "").await {
            Ok(()) if holder.is_displaced => return Err("a displaced holder parks the lock".to_owned()),
            Ok(()) => self.state = State::Parked { until },
            Err(LockError::Lost { .. }) if holder.is_displaced => {}
            Err(error) => return Err(error.to_string()),
        }
        Ok(())
    }

    /// Returns the token of a new guard.
    pub(super) async fn call(&mut self, locker: &Locker, key: &str, call: Use) -> Check<Option<FencingToken>> {
        let parked = locker.ticket(key, &self.ticket);
        let parked_anew = State::Parked { until: Instant::now() + PARKED_FOR };
        let before = std::mem::replace(&mut self.state, State::WithoutLock);
        let expected =
            if let State::WithoutLock = before { ReleaseOutcome::AlreadyLost } else { ReleaseOutcome::Released };
        let ended = |outcome| {
            if outcome == expected { Ok(State::WithoutLock) } else { Err(format!("it ends with {outcome:?}")) }
        };
        let after = match (call, before) {
            (Use::Renew, _) => parked.renew().await.map(|()| Ok(parked_anew)),
            (Use::Resume, _) => parked.resume().await.map(|guard| Ok(State::Resumed(guard))),
            (Use::ParkAgain, State::Resumed(guard)) => guard.park().await.map(|()| Ok(parked_anew)),
            (Use::ParkAgain, _) => return Err("the program has no resumed guard".to_owned()),
            (Use::End, State::Resumed(guard)) => guard.release().await.map(ended),
            (Use::End, _) => parked.release().await.map(ended),
        };
        self.state = after.map_err(|error| error.to_string())??;
        Ok(if let State::Resumed(guard) = &self.state { Some(guard.fencing_token()) } else { None })
    }

    /// The store has what the last call has promised. `state` was read before this call.
    pub(super) fn check(&self, state: &LockState) -> Check {
        let of_ticket = state.holders().find(|holder| holder.owner.application().ends_with(&self.ticket.to_string()));
        let is_right = match (&self.state, of_ticket) {
            (State::WithoutLock, holder) => holder.is_none(),
            (_, None) => false,
            (State::Parked { until }, Some(holder)) => {
                holder.owner.is_parked()
                    && holder.remaining >= Some(until.saturating_duration_since(Instant::now()) / 100 * 99)
            }
            (State::Resumed(guard), Some(holder)) => guard.is_held() && holder.token == Some(guard.fencing_token()),
        };
        if is_right {
            Ok(())
        } else {
            Err(format!("the store does not have what the ticket's last call has left: {state:?}"))
        }
    }
}
