//! The steps of the protocol that the documentation of the [crate] describes. Each step changes the files of a lock.

mod gate;
mod list;
mod locks;
mod notifier;
mod readers;
mod spares;
mod sweep;
mod token_clock;
mod values;

pub(crate) use self::{
    gate::CONFLICT_BACKOFF,
    list::list,
    locks::{Attempt, Lease, Locks, WaitMethod},
    notifier::{Leases, Notifier, announce_break, wait_for_release},
    sweep::{MAX_REMOVED, sweep},
    token_clock::TokenClock,
};
