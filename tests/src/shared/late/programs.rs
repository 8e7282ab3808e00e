//! The programs of the sweep. Together they have every kind of write.

use std::time::Duration;

use tasklock::{Wait, backend::AsyncLock};

use self::{
    Kind::{Brief, Member, Permit, Reader, Second, Writer},
    Step::{
        Acquire, AddMember, Bear, BeginWait, Both, Break, ChangeValue, Downgrade, EndWait, Extend, GiveUp,
        OverwriteValue, Park, Release, SetValue, Try,
    },
    Task::{A, A2, B},
    Use::{End, ParkAgain, Renew, Resume},
};
use crate::shared::LONG;

#[derive(Debug)]
pub(super) struct Program {
    pub(super) name: &'static str,
    /// Whether the short selection has this program.
    pub(super) is_short: bool,
    pub(super) steps: &'static [Step],
}

/// A task has at most one guard. `A` and `A2` share the client whose request is late.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Task {
    A,
    A2,
    B,
}

/// What a task acquires. A program has two keys, and a pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// The first key, exclusively.
    Writer,
    /// As `Writer`, with a lease that expires during the program.
    Brief,
    /// The first key, as a reader.
    Reader,
    /// One of two permits of the first key.
    Permit,
    /// The second key, exclusively.
    Second,
    /// A member of the pool, which begins with one.
    Member,
}

/// A late request may make a try fail. The steps that need its guard then do nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Try(Task, Kind),
    Acquire(Task, Kind),
    /// One call of `all`: `A` gets the first key, and `A2` the second.
    Both(Wait),
    /// The task waits, and the program goes on.
    BeginWait(Task, Kind),
    /// The task that waits gets its lock.
    EndWait(Task),
    /// The task that waits is cancelled.
    GiveUp,
    Extend(Task, Duration),
    Downgrade(Task),
    SetValue(Task),
    Release(Task),
    /// Client B breaks the lock.
    Break(Kind),
    /// Client A changes the value, if it is still the same.
    ChangeValue,
    /// Client A changes the value without a condition.
    OverwriteValue,
    /// Client A adds a member to the pool.
    AddMember,
    /// The task parks the lock of its guard.
    Park(Task),
    /// The client of the task uses the ticket.
    Bear(Task, Use),
}

/// A call with the ticket, or on its resumed guard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Use {
    Renew,
    Resume,
    ParkAgain,
    /// Through the resumed guard, if there is one.
    End,
}

const SHORTER: Duration = Duration::from_secs(LONG.as_secs() / 2);
const LONGER: Duration = Duration::from_secs(LONG.as_secs() * 2);

#[rustfmt::skip]
pub(super) const PROGRAMS: &[Program] = &[
    Program { name: "a displaced release", is_short: true, steps: &[
        Acquire(A, Writer), Break(Writer), Try(B, Writer), Release(B), Release(A),
    ] },
    Program { name: "a displaced set_value", is_short: true, steps: &[
        Acquire(A, Writer), SetValue(A), Break(Writer), Try(B, Writer), SetValue(B), Release(B), SetValue(A), Release(A),
    ] },
    Program { name: "all, with a partial release", is_short: true, steps: &[
        Both(Wait::Forever), Release(A2), Try(B, Second), Release(B), Release(A),
    ] },
    Program { name: "all, with a broken key", is_short: true, steps: &[
        Both(Wait::Forever), Break(Second), Try(B, Second), Release(B), Release(A2), Release(A),
    ] },
    Program { name: "all, refused", is_short: false, steps: &[
        Try(B, Second), Both(Wait::Try), Release(B), Try(B, Writer), Release(B),
    ] },
    Program { name: "holders in turn", is_short: false, steps: &[
        Try(A, Writer), SetValue(A), Release(A), Try(B, Writer), SetValue(B), Release(B), Try(A, Writer), Release(A),
    ] },
    Program { name: "renewals", is_short: false, steps: &[
        Acquire(A, Writer), Extend(A, SHORTER), Extend(A, LONGER), Break(Writer), Try(B, Writer), Release(B), Extend(A, LONG),
        Release(A),
    ] },
    Program { name: "a wait and its confirmation", is_short: false, steps: &[
        Try(B, Writer), BeginWait(A, Writer), Release(B), EndWait(A), Extend(A, LONGER), Break(Writer), Try(B, Writer),
        SetValue(B), Release(B), SetValue(A), Release(A),
    ] },
    Program { name: "a cancelled wait", is_short: false, steps: &[
        Try(B, Writer), BeginWait(A, Writer), GiveUp, Release(B), Acquire(B, Writer), Release(B),
    ] },
    Program { name: "a hand-off", is_short: false, steps: &[
        Acquire(A, Writer), BeginWait(A2, Writer), SetValue(A), Release(A), EndWait(A2), SetValue(A2), Break(Writer),
        Try(B, Writer), Release(B), Release(A2),
    ] },
    Program { name: "an expiry", is_short: false, steps: &[
        Acquire(A, Brief), SetValue(A), Acquire(B, Writer), SetValue(B), Release(B), SetValue(A), Release(A),
    ] },
    Program { name: "readers", is_short: false, steps: &[
        Acquire(A, Reader), Try(B, Reader), Extend(A, LONGER), Release(B), Break(Reader), Try(B, Writer), SetValue(B), Release(B),
        SetValue(A), Release(A),
    ] },
    Program { name: "a downgrade", is_short: false, steps: &[
        Acquire(A, Writer), Downgrade(A), Try(B, Reader), Release(A), Release(B), Try(B, Writer), Release(B),
    ] },
    Program { name: "permits", is_short: false, steps: &[
        Try(B, Permit), Acquire(A, Permit), Break(Permit), Release(B), Try(B, Permit), Release(A), Release(B),
    ] },
    Program { name: "a pool", is_short: false, steps: &[
        Try(B, Member), BeginWait(A, Member), Release(B), EndWait(A), Extend(A, LONGER), AddMember, Try(B, Member), Release(A),
        Release(B), Try(B, Member), Release(B),
    ] },
    Program { name: "values", is_short: false, steps: &[
        ChangeValue, Try(B, Writer), SetValue(B), ChangeValue, SetValue(B), OverwriteValue, SetValue(B), Release(B),
    ] },
    Program { name: "a parked lock", is_short: false, steps: &[
        Acquire(A, Writer), Park(A), Bear(A, Renew), Try(B, Writer), Bear(B, Resume), Bear(B, ParkAgain), Bear(A, End),
        Try(B, Writer), Bear(A, End), Release(B),
    ] },
    Program { name: "a resumed lock", is_short: false, steps: &[
        Try(B, Writer), Park(B), Bear(A, Resume), Bear(A, ParkAgain), Bear(B, Renew), Bear(A, Resume), Bear(A, End),
        Try(B, Writer), Release(B),
    ] },
    Program { name: "a displaced park", is_short: true, steps: &[
        Acquire(A, Writer), Break(Writer), Try(B, Writer), Release(B), Park(A),
    ] },
];

impl Program {
    /// Whether the store has all kinds of locks of this program.
    pub(super) fn runs_on(&self, backend: &impl AsyncLock) -> bool {
        self.steps.iter().all(|step| match step {
            Try(_, Reader) | Downgrade(_) => backend.capabilities().shared,
            Try(_, Permit) => backend.capabilities().permits,
            Try(_, Member) => backend.extensions().pools.is_some(),
            ChangeValue => backend.extensions().values.is_some(),
            Park(_) => backend.extensions().transfer.is_some(),
            _ => true,
        })
    }
}

impl Task {
    /// The name of the task's client, as the store shows it.
    pub(super) fn owner(self) -> &'static str {
        if self == B { "B" } else { "A" }
    }
}

impl Kind {
    pub(super) fn has_the_key_of(self, other: Kind) -> bool {
        let is_first = |kind| !matches!(kind, Second | Member);
        self == other || is_first(self) && is_first(other)
    }

    /// Whether two holders of these kinds exclude each other. Holders of one member of a pool do so, too.
    pub(super) fn excludes(self, other: Kind) -> bool {
        let can_share = self == other && matches!(self, Reader | Permit | Member);
        self.has_the_key_of(other) && !can_share
    }
}
