//! The holder of a lock, as other processes see it.

use std::{
    fmt,
    sync::{Arc, LazyLock},
    time::Duration,
};

use crate::{
    model::{key::name::Key, lease_id::LeaseId, token::FencingToken},
    runtime::escape::Escaped,
};

/// The name of a holder, for errors and logs. By default it is `application@host:pid`.
///
/// Each locker has an owner: see [`LockerBuilder::owner_name`](crate::LockerBuilder::owner_name). The store keeps it
/// with the lease.
#[derive(Clone)]
pub struct Owner(
    /// `None` is this process.
    Option<Arc<Details>>,
);

#[derive(Clone, PartialEq, Eq, Hash)]
struct Details {
    name: String,
    host: String,
    pid: u32,
    application: String,
}

/// The `application` of a ticket's lease is one of these prefixes, followed by the ticket.
pub(crate) const PARKED: &str = "ticket:parked:";
pub(crate) const RESUMED: &str = "ticket:resumed:";
/// The suffix of a ticket that never expires.
pub(crate) const NEVER: &str = "-never";

static PROCESS: LazyLock<Details> = LazyLock::new(|| {
    let executable = std::env::current_exe().ok();
    let application = executable
        .as_deref()
        .and_then(|path| path.file_stem())
        .map_or_else(|| "unknown".to_owned(), |stem| stem.to_string_lossy().into_owned());
    let host = host_name();
    let pid = std::process::id();
    Details { name: format!("{application}@{host}:{pid}"), host, pid, application }
});

impl Owner {
    /// Returns this process with its default name, `application@host:pid`.
    #[must_use]
    pub fn this_process() -> Self {
        Owner(None)
    }

    pub(crate) fn is_this_process(&self) -> bool {
        self.pid() == PROCESS.pid && self.host() == PROCESS.host
    }

    /// Returns this process with another name.
    #[must_use]
    pub fn named(name: impl Into<String>) -> Self {
        Owner(Some(Arc::new(Details { name: name.into(), ..PROCESS.clone() })))
    }

    /// Returns the owner that a store has recorded, possibly another process. For backends.
    #[must_use]
    pub fn recorded(
        name: impl Into<String>,
        host: impl Into<String>,
        pid: u32,
        application: impl Into<String>,
    ) -> Self {
        let name = name.into();
        let host = host.into();
        let application = application.into();
        Owner(Some(Arc::new(Details { name, host, pid, application })))
    }

    /// The name of this instance.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.details().name
    }

    /// The name of its machine.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.details().host
    }

    /// The process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.details().pid
    }

    /// The name of the application: the file name of its program, unless the store has recorded another name.
    #[must_use]
    pub fn application(&self) -> &str {
        &self.details().application
    }

    /// Whether the lock is [parked](crate::Guard::park), so that no process renews it. `name` then returns the message
    /// passed to `park`, or the previous holder's name if that message was empty.
    #[must_use]
    pub fn is_parked(&self) -> bool {
        self.application().starts_with(PARKED)
    }

    /// Whether the lock is parked under a ticket without expiry.
    #[doc(hidden)]
    #[must_use]
    pub fn is_parked_for_ever(&self) -> bool {
        self.is_parked() && self.application().ends_with(NEVER)
    }

    /// Returns the same process with another name.
    pub(crate) fn renamed(&self, name: impl Into<String>) -> Self {
        Owner(Some(Arc::new(Details { name: name.into(), ..self.details().clone() })))
    }

    fn details(&self) -> &Details {
        self.0.as_deref().unwrap_or_else(|| &PROCESS)
    }
}

impl PartialEq for Owner {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.details(), other.details()) || self.details() == other.details()
    }
}

impl Eq for Owner {}

/// Control characters are escaped, because any process at the store can choose any name.
impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Escaped(self.name()), f)
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details { name, host, pid, application } = self.details();
        // Strip the ticket: errors contain their holder and end up in logs, where a ticket must not appear.
        let application =
            [PARKED, RESUMED].into_iter().find(|state| application.starts_with(state)).unwrap_or(application);
        f.debug_struct("Owner")
            .field("name", name)
            .field("host", host)
            .field("pid", pid)
            .field("application", &application)
            .finish()
    }
}

#[cfg(unix)]
fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_else(|_| "localhost".to_owned())
}

/// The holder of a lock at the moment of the call. The store may not know every field.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Holder {
    /// The process that holds the lock.
    pub owner: Owner,
    /// The time since the grant.
    pub held: Option<Duration>,
    /// The time until the lease expires without a renewal. `None`: the lease does not expire, or the store does not
    /// know.
    pub remaining: Option<Duration>,
    /// The fencing token of the lease.
    pub token: Option<FencingToken>,
    /// The lease ID, which identifies this acquisition.
    pub lease_id: Option<LeaseId>,
    /// The time since the last sign of life: the grant or the last renewal.
    pub silent: Option<Duration>,
    /// Whether the holder seems dead: its lease has expired, judging by the wall clocks of two machines. The store does
    /// not expire leases itself, so this process must still observe the holder for `remaining` before replacing it. See
    /// the option [`take_over`](crate::LockerBuilder::take_over).
    pub overdue: bool,
}

impl Holder {
    /// A holder of which only the owner is known.
    #[must_use]
    pub fn new(owner: Owner) -> Self {
        Holder { owner, held: None, remaining: None, token: None, lease_id: None, silent: None, overdue: false }
    }

    /// Sets the time since the grant.
    #[must_use]
    pub fn held(mut self, held: Duration) -> Self {
        self.held = Some(held);
        self
    }

    /// Sets the time until the lease expires without a renewal.
    #[must_use]
    pub fn remaining(mut self, remaining: Option<Duration>) -> Self {
        self.remaining = remaining;
        self
    }

    /// Sets the fencing token.
    #[must_use]
    pub fn token(mut self, token: FencingToken) -> Self {
        self.token = Some(token);
        self
    }

    /// Sets the lease ID and the time since the last sign of life. A backend that declares
    /// [`signs_of_life`](crate::backend::Capabilities::signs_of_life) must set both.
    #[must_use]
    pub fn last_heard(mut self, lease_id: LeaseId, silent: Duration) -> Self {
        (self.lease_id, self.silent) = (Some(lease_id), Some(silent));
        self
    }

    /// Sets whether the holder seems dead.
    #[must_use]
    pub fn overdue(mut self, overdue: bool) -> Self {
        self.overdue = overdue;
        self
    }
}

impl Holder {
    /// Estimates the state of this holder after the time `by` has passed, without a call to the store.
    pub(crate) fn aged(&self, by: Duration) -> Self {
        let held = self.held.map(|held| held + by);
        let remaining = self.remaining.and_then(|left| left.checked_sub(by)).filter(|left| !left.is_zero());
        // `silent` becomes unknown, because the holder may have renewed in the meantime.
        Holder { held, remaining, silent: None, ..self.clone() }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.owner)?;
        match self.held {
            // Omit the age of a parked lease: each renewal of the ticket starts a new lease.
            _ if self.owner.is_parked() => f.write_str(" (parked)")?,
            Some(held) => write!(f, " for {}", coarse(held))?,
            None => {}
        }
        match self.remaining {
            None if self.owner.is_parked_for_ever() => f.write_str(", without expiry"),
            Some(remaining) if self.overdue => {
                write!(f, ", seems dead: replaced after a wait of {}", coarse(remaining))
            }
            Some(remaining) => write!(f, ", {} left unless renewed", coarse(remaining)),
            None => Ok(()),
        }
    }
}

/// Formats a duration from the store. Stores count in milliseconds, so shorter times are not shown exactly.
fn coarse(time: Duration) -> String {
    if time < Duration::from_millis(1) { "less than 1ms".to_owned() } else { format!("{time:.1?}") }
}

/// One body in a deadlock: it holds one lock, and waits for the lock of the next body.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Blocked {
    /// The name of its [`Owner`], with control characters escaped.
    pub holder: String,
    /// The lock that the body holds.
    pub holds: Key,
    /// The lock that the body waits for.
    pub wants: Key,
}

/// Describes a deadlock in one line. `show` returns the text for a key.
pub(crate) fn describe(cycle: &[Blocked], show: impl Fn(&Key) -> String) -> String {
    const MAX_SHOWN: usize = 16;
    let body = |Blocked { holder, holds, wants }: &Blocked| {
        format!("{holder} holds {:?} and waits for {:?}", show(holds), show(wants))
    };
    let more = (cycle.len() > MAX_SHOWN).then(|| format!("and {} more", cycle.len() - MAX_SHOWN));
    let bodies = cycle.iter().take(MAX_SHOWN).map(body).chain(more).collect::<Vec<_>>().join("; ");
    let advice = match cycle {
        [only] if only.holds == only.wants => {
            "A body must not acquire its own key again: let both functions call a helper that takes no lock"
        }
        _ => "Always acquire these keys in the same order, or together with `all`",
    };
    format!("deadlock: {bodies}. {advice}")
}

/// The state of one lock at the store: its holders and its waiters.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct LockState {
    /// The holder, or one of several. `None`: the lock is free.
    pub holder: Option<Arc<Holder>>,
    /// The other holders, if there are several and the store knows them.
    pub others: Vec<Arc<Holder>>,
    /// The number of waiters, if the store knows it.
    pub waiters: Option<u64>,
}

impl LockState {
    /// The state of a lock with at most one holder.
    #[must_use]
    pub fn new(holder: Option<Arc<Holder>>, waiters: Option<u64>) -> Self {
        LockState { holder, others: Vec::new(), waiters }
    }

    /// Adds the other holders.
    #[must_use]
    pub fn shared_with(mut self, others: Vec<Arc<Holder>>) -> Self {
        self.others = others;
        self
    }

    /// Returns all holders that the store knows.
    pub fn holders(&self) -> impl Iterator<Item = &Arc<Holder>> {
        self.holder.iter().chain(&self.others)
    }

    /// Returns whether the lock has no holder.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.holder.is_none()
    }
}
