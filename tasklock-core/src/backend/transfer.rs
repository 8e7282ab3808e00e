//! [`Transfer`]: the optional step by which a lock changes hands without becoming free.

use super::request::{BoxFuture, Claim, Request, StepResult};
use crate::model::{
    holder::{Holder, LockState},
    key::name::Key,
    token::FencingToken,
};

/// Replaces one exclusive lease by another, in one atomic step. [Tickets](crate::Ticket) need this extension, and
/// [`Revoke`](crate::backend::Revoke).
///
/// Core finds a ticket's lease by [`inspect`](crate::backend::AsyncLock::inspect). So that method must return the lease
/// ID, the token and the whole [`application`](crate::inspect::Owner::application) of an exclusive holder, up to 80
/// bytes.
pub trait Transfer: Send + Sync {
    /// If the grant `from` is the exclusive holder of its key, replaces its lease ID, owner and ttl by those of `to`,
    /// with a new fencing token. Otherwise nothing changes. Waiters keep their positions, and none of them gets the
    /// lock in between.
    ///
    /// - Any client may transfer any grant. Compare the lease ID and [the token](Claim::matches_token), and nothing
    ///   else.
    /// - The new lease lasts at least its ttl, counted from [`to.first_sent`](Request::first_sent).
    /// - If the lease ID of `to` has the lock already, return its token again, and do not shorten its lease. Core
    ///   repeats a call whose reply is lost.
    /// - If [`to.owner.is_parked()`](crate::inspect::Owner::is_parked), the new lease belongs to no client. It must
    ///   outlive this client. Otherwise, this client renews and releases it like any other lease.
    fn transfer<'a>(&'a self, from: &'a Claim, to: &'a Request) -> BoxFuture<'a, StepResult<TransferReply>>;

    /// Inspects the key on a server that has just proved to be the master. Returns `None` if that is unnecessary,
    /// because `inspect` is already as consistent as a write.
    #[doc(hidden)]
    fn inspect_confirmed<'a>(&'a self, _key: &'a Key) -> BoxFuture<'a, StepResult<Option<LockState>>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns the exclusive holder that [`transfer`](Self::transfer) would still accept, even if its lease has expired.
    /// Its `remaining` is then zero. A store that never transfers an expired lease returns `None`.
    #[doc(hidden)]
    fn stored_holder<'a>(&'a self, _key: &'a Key) -> BoxFuture<'a, StepResult<Option<Holder>>> {
        Box::pin(async { Ok(None) })
    }
}

/// The reply to [`Transfer::transfer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferReply {
    /// The new lease ID has the lock, with this token. It is `None` if the backend declares
    /// [`Fencing::None`](crate::Fencing::None).
    Transferred(Option<FencingToken>),
    /// Neither the old grant nor the new lease ID is the exclusive holder.
    NotHeld,
}
