//! [`Mode`] and [`Choice`]: how many tasks can hold a lock, and which member of a pool they get.

use std::{num::NonZeroU32, sync::Arc};

/// Whether a lock has one holder or several. Holders of one key all have the same mode; a request in another mode must
/// wait.
///
/// Every backend supports `Exclusive`. [`Capabilities`](crate::backend::Capabilities) declare `Shared` and `Permit`,
/// [`Extensions`](crate::backend::Extensions) declare `Member`. For an undeclared mode, return
/// [`BackendError::fatal`](crate::backend::BackendError::fatal).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Mode {
    /// One holder: a normal lock, or the writer of a read-write lock.
    Exclusive,
    /// Any number of holders: the readers of a read-write lock.
    Shared,
    /// A limited number of holders: the permits of a semaphore.
    Permit {
        /// The number of permits, at least 1. Grant the request if fewer than `of` permits are held. Other requests for
        /// this key may state another number; only the number in this request counts.
        of: NonZeroU32,
    },
    /// One free member of the pool that the key names. [`Request::choice`](crate::backend::Request::choice) says which
    /// member. See [`PoolStore`](crate::backend::PoolStore).
    Member,
}

impl Mode {
    /// Returns whether a holder in this mode has its lock or pool member to itself.
    pub(crate) fn is_sole(self) -> bool {
        matches!(self, Mode::Exclusive | Mode::Member | Mode::Permit { of: NonZeroU32::MIN })
    }

    /// Returns whether a single holder in this mode keeps out a request in the `other` mode.
    pub(crate) fn excludes(self, other: Mode) -> bool {
        let may_share = matches!(
            (self, other),
            (Mode::Shared, Mode::Shared)
                | (Mode::Permit { .. }, Mode::Permit { .. })
                | (Mode::Member, _)
                | (_, Mode::Member)
        );
        !may_share
    }
}

/// Which member of a pool a request needs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Choice {
    /// Any free member. Grant the one that has been free for the longest time.
    #[default]
    Any,
    /// If it is free, the member that was last granted to a request with this text. Otherwise any free member. The text
    /// names the user of the member, for example a tenant. The store remembers it for a day.
    Last(Arc<str>),
    /// The member with this name, and no other. If the pool has no such member, reply
    /// [`AcquireReply::NoMember`](crate::backend::AcquireReply::NoMember).
    Named(Arc<str>),
}

impl Choice {
    /// Returns the member's name if the request is for a specific member.
    #[must_use]
    pub fn named(&self) -> Option<&Arc<str>> {
        match self {
            Choice::Named(member) => Some(member),
            Choice::Any | Choice::Last(_) => None,
        }
    }
}
