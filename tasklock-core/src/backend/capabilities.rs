//! What a backend can do ([`Capabilities`]), and what a service requires of it ([`Demand`]).

use std::{fmt, time::Duration};

use crate::{
    error::lock_error::{
        InvalidOption, LockError,
        missing::{PERMITS, POOLS, SHARED},
    },
    model::mode::Mode,
    policy::options::Ttl,
};

/// How reliably the fencing tokens of a backend rise. See [`FencingToken`](crate::FencingToken).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fencing {
    /// There are no tokens.
    None,
    /// Tokens rise in normal operation. After some failures of the store, a token may repeat or be lower.
    Weak,
    /// For each key, every token is higher than all earlier ones. After a crash or restart of the store, this may
    /// depend on correct clocks.
    Strong,
}

/// What ends the lease of a holder that no longer renews it.
///
/// It determines two other declarations:
///
/// | the store ends a lease | expiry | [`by_session`](Capabilities::by_session) | usual [`Validity`](crate::backend::Validity) |
/// |---|---|---|---|
/// | after its ttl, as Redis | `Server` | `false` | `Until` |
/// | with the holder's process, as files | `Process` | `false` | `Session` |
/// | with the holder's connection, as RabbitMQ | `Process` | `true` | `Session` |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    /// The store, when the ttl is over.
    Server,
    /// The end of the holder's process, or of its connection. A process that hangs keeps the lock, unless its
    /// connection ends.
    Process,
}

/// How far a lock reaches: which tasks exclude each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reach {
    /// The tasks of one process.
    Process,
    /// All processes of one machine.
    Host,
    /// All machines that use the store.
    Cluster,
}

/// What a backend can do. Begin with [`Capabilities::new`], and add what the store guarantees.
///
/// Core relies on this declaration: it rejects undeclared features, and the conformance suite tests the declared ones.
/// A service states its requirements with [`Demand`].
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{Fencing, Reach, backend::{Capabilities, Expiry}};
///
/// const CAPABILITIES: Capabilities =
///     Capabilities::new("postgres").fencing(Fencing::Strong).expiry(Expiry::Server).reach(Reach::Cluster);
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Capabilities {
    /// The name of the backend in errors and logs.
    pub backend: &'static str,
    /// How reliably fencing tokens rise.
    pub fencing: Fencing,
    /// What ends the lease of a holder that no longer renews it.
    pub expiry: Expiry,
    /// Whether a lease ends with the holder's connection to the store: see [`Expiry`]. If a renewal finds no lease,
    /// core then reports [`LossReason::SessionClosed`](crate::LossReason::SessionClosed) instead of `Revoked`.
    pub by_session: bool,
    /// Whether the store notifies waiters: [`AsyncLock::wait`](crate::backend::AsyncLock::wait) returns. Otherwise core
    /// polls.
    pub notifies: bool,
    /// Whether the store has a wait queue that all clients share, first in, first out.
    pub fair: bool,
    /// Whether [`Mode::Shared`] is supported, for read-write locks.
    pub shared: bool,
    /// Whether [`Mode::Permit`] is supported, for semaphores.
    pub permits: bool,
    /// Whether a renewal can reserve fencing tokens ([`Claim::reserve`](crate::backend::Claim::reserve)) and returns
    /// the number of waiters. A process can then pass the lock to its next task without a call to the store. Core uses
    /// this only if `fair` is also set.
    pub reserves_tokens: bool,
    /// Whether [`AsyncLock::inspect`](crate::backend::AsyncLock::inspect) returns the time since a holder's last
    /// renewal ([`Holder::silent`](crate::inspect::Holder::silent)).
    /// [`Locker::break_if_stale`](crate::Locker::break_if_stale) needs it.
    pub signs_of_life: bool,
    /// Whether the store can lose leases, and then has a [quarantine](crate::backend::BackendError::quarantine).
    /// [`Renew::Auto`](crate::Renew::Auto) then renews at least every 10 s, so that a holder learns of a loss in time.
    pub quarantines: bool,
    /// Whether the end of a call may wake a task that other calls depend on, such as the next user of its connection.
    pub(crate) wakes_tasks: bool,
    /// The longest ttl that the store supports. `None`: it supports every ttl, also [`Ttl::Never`].
    ///
    /// Core checks the ttl of a locker, but not a ttl that the user sets for a single call. If that is too long, return
    /// [`BackendError::fatal`](crate::backend::BackendError::fatal).
    pub max_ttl: Option<Duration>,
    /// The highest number of permits of a semaphore. `None`: there is no limit.
    pub max_permits: Option<u32>,
    /// Which tasks exclude each other.
    pub reach: Reach,
}

impl Capabilities {
    /// The least that a backend can do: exclusive locks within one process, for any ttl, without tokens, expiry,
    /// notifications or order.
    #[must_use]
    pub const fn new(backend: &'static str) -> Self {
        Capabilities {
            backend,
            fencing: Fencing::None,
            expiry: Expiry::Process,
            by_session: false,
            notifies: false,
            fair: false,
            shared: false,
            permits: false,
            reserves_tokens: false,
            signs_of_life: false,
            quarantines: false,
            wakes_tasks: true,
            max_ttl: None,
            max_permits: None,
            reach: Reach::Process,
        }
    }

    /// Declares how reliably fencing tokens rise.
    #[must_use]
    pub const fn fencing(mut self, fencing: Fencing) -> Self {
        self.fencing = fencing;
        self
    }

    /// Declares what ends the lease of a holder that no longer renews it.
    #[must_use]
    pub const fn expiry(mut self, expiry: Expiry) -> Self {
        self.expiry = expiry;
        self
    }

    /// Declares whether a lease ends with the holder's connection to the store.
    #[must_use]
    pub const fn by_session(mut self, by_session: bool) -> Self {
        self.by_session = by_session;
        self
    }

    /// Declares whether the store notifies waiters.
    #[must_use]
    pub const fn notifies(mut self, notifies: bool) -> Self {
        self.notifies = notifies;
        self
    }

    /// Declares whether the store serves waiters in order.
    #[must_use]
    pub const fn fair(mut self, fair: bool) -> Self {
        self.fair = fair;
        self
    }

    /// Declares whether read-write locks are supported.
    #[must_use]
    pub const fn shared(mut self, shared: bool) -> Self {
        self.shared = shared;
        self
    }

    /// Declares whether semaphores are supported.
    #[must_use]
    pub const fn permits(mut self, permits: bool) -> Self {
        self.permits = permits;
        self
    }

    /// Declares whether a renewal can reserve fencing tokens.
    #[must_use]
    pub const fn reserves_tokens(mut self, reserves_tokens: bool) -> Self {
        self.reserves_tokens = reserves_tokens;
        self
    }

    /// Declares whether the store knows when a holder last renewed its lease.
    #[must_use]
    pub const fn signs_of_life(mut self, signs_of_life: bool) -> Self {
        self.signs_of_life = signs_of_life;
        self
    }

    /// Declares whether the store has a quarantine after it may have lost leases.
    #[must_use]
    pub const fn quarantines(mut self, quarantines: bool) -> Self {
        self.quarantines = quarantines;
        self
    }

    /// Declares that the end of a call wakes no other task. Core then need not spawn an empty task after each call to
    /// clear tokio's LIFO slot.
    #[doc(hidden)]
    #[must_use]
    pub const fn wakes_no_tasks(mut self) -> Self {
        self.wakes_tasks = false;
        self
    }

    /// Declares the longest possible lease.
    #[must_use]
    pub const fn max_ttl(mut self, max_ttl: Duration) -> Self {
        self.max_ttl = Some(max_ttl);
        self
    }

    /// Declares the highest number of permits of a semaphore.
    #[must_use]
    pub const fn max_permits(mut self, max_permits: u32) -> Self {
        self.max_permits = Some(max_permits);
        self
    }

    /// Declares which tasks exclude each other.
    #[must_use]
    pub const fn reach(mut self, reach: Reach) -> Self {
        self.reach = reach;
        self
    }

    pub(crate) fn check(&self, mode: Mode) -> Result<(), LockError> {
        if let (Mode::Permit { of }, Some(most)) = (mode, self.max_permits)
            && of.get() > most
        {
            let limit = format!("the {} store allows at most {most} permits per key: use several keys", self.backend);
            return Err(InvalidOption::new("permits", of, limit).into());
        }
        let (known, what) = match mode {
            Mode::Exclusive => return Ok(()),
            Mode::Shared => (self.shared, SHARED),
            Mode::Permit { .. } => (self.permits, PERMITS),
            Mode::Member => (false, POOLS),
        };
        let unsupported = || LockError::Unsupported { backend: self.backend, what: what.to_owned() };
        if known { Ok(()) } else { Err(unsupported()) }
    }

    pub(crate) fn check_ttl(&self, ttl: Ttl) -> Result<(), InvalidOption> {
        match (self.max_ttl, ttl.duration()) {
            (Some(most), ttl) if ttl.is_none_or(|ttl| ttl > most) => {
                let limit = format!("the {} backend grants leases of at most {most:?}", self.backend);
                Err(InvalidOption::new("ttl", ttl.map_or_else(|| "never".to_owned(), |ttl| format!("{ttl:?}")), limit))
            }
            _ => Ok(()),
        }
    }

    /// Whether waiters only poll, so that the store has no record of them.
    pub(crate) fn keeps_no_queue(&self) -> bool {
        !self.notifies && !self.fair
    }
}

/// What a service requires of its store. If the backend cannot do it, [`build`](crate::LockerBuilder::build) fails, and
/// the service does not start with the wrong store.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{Demand, Fencing, Locker, MemoryLock, Reach};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let unmet = Locker::builder(MemoryLock::new()).demand(Demand::new().reach(Reach::Cluster)).build();
/// assert!(unmet.is_err());
/// let met = Locker::builder(MemoryLock::new()).demand(Demand::new().fencing(Fencing::Strong).fair()).build();
/// assert!(met.is_ok());
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Demand {
    fencing: Option<Fencing>,
    server_expiry: bool,
    notifies: bool,
    fair: bool,
    shared: bool,
    permits: bool,
    reach: Option<Reach>,
}

impl Demand {
    /// No requirements.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires fencing tokens that are at least this reliable.
    #[must_use]
    pub fn fencing(mut self, at_least: Fencing) -> Self {
        self.fencing = Some(at_least);
        self
    }

    /// Requires that the store ends a lease that is no longer renewed, even if the holder's process hangs.
    #[must_use]
    pub fn server_expiry(mut self) -> Self {
        self.server_expiry = true;
        self
    }

    /// Requires that the store notifies waiters, so that they need not poll.
    #[must_use]
    pub fn notifies(mut self) -> Self {
        self.notifies = true;
        self
    }

    /// Requires that the store serves waiters in order.
    #[must_use]
    pub fn fair(mut self) -> Self {
        self.fair = true;
        self
    }

    /// Requires read-write locks.
    #[must_use]
    pub fn shared(mut self) -> Self {
        self.shared = true;
        self
    }

    /// Requires semaphores.
    #[must_use]
    pub fn permits(mut self) -> Self {
        self.permits = true;
        self
    }

    /// Requires that locks reach at least this far.
    #[must_use]
    pub fn reach(mut self, at_least: Reach) -> Self {
        self.reach = Some(at_least);
        self
    }

    /// Describes the first requirement that `has` does not meet.
    pub(crate) fn unmet(&self, has: &Capabilities) -> Option<String> {
        let short = |what: &str, need: &dyn fmt::Debug, have: &dyn fmt::Debug| {
            Some(format!("{what} {need:?} (it has {have:?})"))
        };
        match self {
            Demand { fencing: Some(need), .. } if *need > has.fencing => short("fencing", need, &has.fencing),
            Demand { server_expiry: true, .. } if has.expiry != Expiry::Server => {
                short("expiry by", &Expiry::Server, &has.expiry)
            }
            Demand { notifies: true, .. } if !has.notifies => Some("notifications for waiters".to_owned()),
            Demand { fair: true, .. } if !has.fair => Some("waiters served in order".to_owned()),
            Demand { shared: true, .. } if !has.shared => Some(SHARED.to_owned()),
            Demand { permits: true, .. } if !has.permits => Some(PERMITS.to_owned()),
            Demand { reach: Some(need), .. } if *need > has.reach => short("reach", need, &has.reach),
            _ => None,
        }
    }
}
