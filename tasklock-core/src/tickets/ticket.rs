//! [`Ticket`]: the label by which any process finds a parked lock.

use std::{fmt, str::FromStr, time::Duration};

use crate::{
    error::{
        backend_error::BackendError,
        lock_error::{InvalidTicket, LockError},
    },
    model::holder::{NEVER, Owner, PARKED, RESUMED},
    policy::options::Ttl,
};

/// A handle to a lock that outlives its process. Any process with the key and the ticket can renew, resume or release
/// that lock.
///
/// A ticket is a ttl and 128 random bits. Its text has at most 41 characters, and needs no escaping in a URL or a
/// shell. Treat it like a session cookie. Other clients of the store can read it.
///
/// **Park only under a new ticket**, never under one that a client has sent. That client could choose the ttl, or
/// revive an old ticket.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use std::time::Duration;
/// # use tasklock::{Locker, MemoryLock, Ticket};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let ticket = Ticket::new(Duration::from_mins(15))?;
/// lock.acquire("doc=7").await?.park(&ticket, "import for a customer").await?;
/// let text = ticket.to_string();
///
/// // In any process:
/// let guard = lock.ticket("doc=7", &text.parse()?).resume().await?;
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Ticket {
    label: u128,
    /// In whole milliseconds.
    ttl: Ttl,
}

/// The state of a ticket that has its lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    Parked,
    Resumed,
}

impl Ticket {
    /// Creates a ticket, without a call to the store. A lock stays parked under it for `ttl`: 50 ms to 24 h, or
    /// [`Ttl::Never`].
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `ttl` is out of range. [`LockError::Backend`] if the system has no random
    /// numbers.
    pub fn new(ttl: impl Into<Ttl>) -> Result<Self, LockError> {
        let ttl = ttl.into();
        ttl.check()?;
        let mut label = [0; 16];
        getrandom::fill(&mut label)
            .map_err(|error| BackendError::fatal(format!("cannot get random bytes for a ticket: {error}")))?;
        let rounded_up = |ttl: Duration| Ttl::For(Duration::from_millis(ttl.as_nanos().div_ceil(1_000_000) as u64));
        Ok(Ticket { label: u128::from_le_bytes(label), ttl: ttl.duration().map_or(Ttl::Never, rounded_up) })
    }

    /// Returns how long the lock stays parked after each `park` and `renew`.
    #[must_use]
    pub fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// Returns the owner to store with this ticket's lease: named `message`, with the host and the process ID of
    /// `process`.
    pub(super) fn owner(&self, state: State, message: &str, process: &Owner) -> Owner {
        Owner::recorded(message, process.host(), process.pid(), self.application(state))
    }

    /// Returns the state that `owner` records for this ticket, or `None` if it lacks the ticket. Both the label and the
    /// ttl must match.
    pub(super) fn state_in(&self, owner: &Owner) -> Option<State> {
        [State::Parked, State::Resumed].into_iter().find(|state| owner.application() == self.application(*state))
    }

    fn application(&self, state: State) -> String {
        match state {
            State::Parked => format!("{PARKED}{self}"),
            State::Resumed => format!("{RESUMED}{self}"),
        }
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ttl {
            Ttl::For(ttl) => write!(f, "{:032x}-{}", self.label, ttl.as_millis()),
            Ttl::Never => write!(f, "{:032x}{NEVER}", self.label),
        }
    }
}

/// Omits the secret part of the ticket, because `Debug` output ends up in logs.
impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

/// Accepts only what `Display` writes.
impl FromStr for Ticket {
    type Err = InvalidTicket;

    fn from_str(text: &str) -> Result<Self, InvalidTicket> {
        let parse = || {
            let (label, ttl) = text.split_once('-')?;
            let label = u128::from_str_radix(label, 16).ok()?;
            let ttl = if text.ends_with(NEVER) { Ttl::Never } else { Duration::from_millis(ttl.parse().ok()?).into() };
            ttl.check().ok()?;
            Some(Ticket { label, ttl })
        };
        parse().filter(|ticket| ticket.to_string() == text).ok_or(InvalidTicket { bytes: text.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABEL: &str = "000102030405060708090a0b0c0d0e0f";

    #[test]
    fn the_format_is_frozen() {
        for (ttl, text) in [(Ttl::For(Duration::from_secs(86_400)), "86400000"), (Ttl::Never, "never")] {
            let ticket: Ticket = format!("{LABEL}-{text}").parse().unwrap();
            assert_eq!(ticket.ttl(), ttl);
            assert_eq!(ticket.application(State::Parked), format!("ticket:parked:{LABEL}-{text}"));
            assert_eq!(ticket.application(State::Resumed), format!("ticket:resumed:{LABEL}-{text}"));
        }
    }

    #[test]
    fn each_ticket_has_one_text() {
        let ticket = Ticket::new(Duration::from_micros(50_001)).unwrap();
        assert_eq!(ticket.ttl(), Ttl::For(Duration::from_millis(51)));
        assert_eq!(ticket.to_string().parse(), Ok(ticket));
        let ttls = ["", "49", "86400001", "0900", "+900", "900 ", "900\n", "9-never", "NEVER", "99999999999999999999"];
        let labels = [&LABEL[1..], &LABEL.to_uppercase(), &format!("+{}", &LABEL[1..]), &format!("0{LABEL}"), "é"];
        let texts = ttls.map(|ttl| format!("{LABEL}-{ttl}")).into_iter().chain(labels.map(|it| format!("{it}-900")));
        assert!("".parse::<Ticket>().unwrap_err().to_string().starts_with("the ticket is empty"));
        for text in texts.chain([LABEL.to_owned()]) {
            let error = text.parse::<Ticket>().unwrap_err().to_string();
            assert!(error.contains(&format!(" {}-byte", text.len())) && !error.contains("0102"), "{text:?}: {error}");
        }
    }

    #[test]
    fn debug_shows_no_label() {
        let ticket: Ticket = format!("{LABEL}-900").parse().unwrap();
        let owners = [State::Parked, State::Resumed].map(|state| ticket.owner(state, "a", &Owner::this_process()));
        assert!(!format!("{ticket:?} {owners:?}").contains(LABEL));
    }
}
