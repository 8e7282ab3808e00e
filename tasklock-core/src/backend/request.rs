//! The requests that core sends to a backend, and the replies.

use std::pin::Pin;
use std::{num::NonZeroU32, sync::Arc, time::Duration};

use crate::{
    error::backend_error::BackendError,
    model::{
        ending::LossReason,
        holder::{Holder, Owner},
        key::name::Key,
        lease_id::LeaseId,
        mode::{Choice, Mode},
        token::FencingToken,
    },
    policy::options::Ttl,
    runtime::clock::Mono,
};

/// The future that a method of an [extension](crate::backend::Extensions) returns: write `Box::pin(async move { … })`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The result of one call to the store.
pub type StepResult<T> = Result<T, BackendError>;

/// What the store does with a request if the lock is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Intent {
    /// Nothing: the caller does not wait. The store must not enqueue this lease ID.
    Try,
    /// The store adds this lease ID to the wait queue, if it has one.
    Wait,
    /// Like `Wait`, but for a repeated request: this lease ID may already be in the queue.
    Poll {
        /// The number of requests before this one, at least 1.
        attempt: u32,
    },
}

/// A request for a lock. Core repeats it with the same lease ID until the lock is granted or the caller gives up.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// The lock.
    pub key: Key,
    /// Identifies this acquisition. Store it with the lease.
    pub lease_id: LeaseId,
    /// Whether other holders are allowed.
    pub mode: Mode,
    /// The length of the lease. Without a renewal, the store ends the lease after this time.
    pub ttl: Ttl,
    /// What the store does if the lock is held.
    pub intent: Intent,
    /// The process that acquires the lock. Store it with the lease, so that others can see the holder.
    pub owner: Owner,
    /// When core sent the first request with this lease ID.
    ///
    /// A repeated request may find that an earlier one was granted. If the store does not say when that lease began,
    /// count its ttl from here: the lease cannot have begun earlier.
    pub first_sent: Mono,
    /// Which member of a pool to grant. Only for [`Mode::Member`].
    pub choice: Choice,
}

impl Request {
    /// A request for an exclusive lock.
    #[must_use]
    pub fn new(key: Key, lease_id: LeaseId, ttl: Ttl, intent: Intent, owner: Owner, first_sent: Mono) -> Self {
        Request { key, lease_id, mode: Mode::Exclusive, ttl, intent, owner, first_sent, choice: Choice::Any }
    }

    /// Returns the end of the lease if its ttl begins at `start`.
    #[must_use]
    pub fn until(&self, start: Mono) -> Mono {
        self.ttl.duration().map_or(Mono::NEVER, |ttl| start.after(ttl))
    }
}

/// Names the lease to renew or to release. The key and the lease ID find the lease, and the token says which grant of
/// that ID is meant.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Claim {
    /// The lock.
    pub key: Key,
    /// The lease ID of the acquisition.
    pub lease_id: LeaseId,
    /// The mode of the acquisition. If this is [`Mode::Shared`] and the store has an exclusive lease, the holder
    /// becomes a reader: the renewal changes the mode of the lease, and lets waiting readers in.
    pub mode: Mode,
    /// The new length of the lease, from this renewal on.
    pub ttl: Ttl,
    /// The fencing token that the store has granted, or `None` before a grant. A hand-off does not change it. If a
    /// renewal returns another token, core treats the lease as lost.
    pub token: Option<FencingToken>,
    /// The granted member, if the key names a pool.
    pub member: Option<Arc<str>>,
    /// Only for a release. An attempt with this lease ID has an unknown outcome and may still reach the store. Remember
    /// the lease ID for about a minute, and grant it nothing. [`Withdrawn`](crate::backend::Withdrawn) says where to
    /// remember it.
    pub in_doubt: bool,
    /// Only for a renewal: the number of further fencing tokens to reserve. Core needs them to pass the lock to other
    /// tasks of this process. A backend may reserve fewer, or none. Core sends this field only if the backend declares
    /// [`reserves_tokens`](crate::backend::Capabilities::reserves_tokens).
    pub reserve: Option<NonZeroU32>,
}

impl Claim {
    /// The claim for a request that was not granted yet.
    #[must_use]
    pub fn of(request: &Request) -> Self {
        Claim { mode: request.mode, ttl: request.ttl, ..Self::for_release(request.key.clone(), request.lease_id) }
    }

    /// Creates a claim that can only be used for a release.
    #[must_use]
    pub fn for_release(key: Key, lease_id: LeaseId) -> Self {
        let mode = Mode::Exclusive;
        let ttl = Ttl::Never;
        Claim { key, lease_id, mode, ttl, token: None, member: None, in_doubt: false, reserve: None }
    }

    /// Returns whether this claim refers to the stored grant. `stored` is the token that the store has for this claim's
    /// lease ID.
    ///
    /// A late copy of an attempt can get a second grant for its lease ID, after other holders. Only the token
    /// distinguishes the two grants. A claim without a token matches any grant.
    #[must_use]
    pub fn matches_token(&self, stored: FencingToken) -> bool {
        self.token.is_none_or(|token| token == stored)
    }
}

/// When a lease ends, by the [`Clock`](crate::backend::Clock) of this process. Core subtracts a safety margin of 1 %
/// and 2 ms.
///
/// Read the clock before you send the request, and return `Validity::Until(request.until(sent))`. If you read it after
/// the reply, the holder relies on the lock for longer than the store keeps it. If an earlier request got the lease,
/// and this one did not extend it, count from [`first_sent`](Request::first_sent).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Validity {
    /// The store grants the lock to nobody else before this moment. Use this variant if the store expires leases that
    /// are not renewed ([`Expiry::Server`](crate::backend::Expiry::Server)).
    Until(Mono),
    /// The store ends the lease with the holder's process or connection, and not after a time
    /// ([`Expiry::Process`](crate::backend::Expiry::Process)). Core still ends it after the ttl, unless a renewal
    /// succeeds.
    Session,
}

/// The store has granted the lock.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Grant {
    /// The fencing token, made in the granting step. `None` if the backend declares
    /// [`Fencing::None`](crate::Fencing::None).
    pub token: Option<FencingToken>,
    /// How long the lease lasts.
    pub validity: Validity,
    /// Whether the grant is provisional: shorter than the ttl until the first renewal. Core sends that renewal at once,
    /// and no task gets the lock before it has succeeded. So no task relies on the `validity` of a provisional grant.
    pub provisional: bool,
    /// The granted member, if the key names a pool.
    pub member: Option<Arc<str>>,
}

impl Grant {
    /// A normal grant, valid for the whole ttl.
    #[must_use]
    pub fn new(token: Option<FencingToken>, validity: Validity) -> Self {
        Grant { token, validity, provisional: false, member: None }
    }

    /// Creates a provisional grant for a waiter that learned of its grant through a notification.
    ///
    /// The notification may be of any age, so this grant has no remaining validity. The renewal that confirms it must
    /// return the [fencing token](RenewReply::held): the store may have granted the lock to this lease ID again.
    #[must_use]
    pub fn notified(token: Option<FencingToken>, request: &Request) -> Self {
        Grant::new(token, Validity::Until(request.first_sent)).provisional()
    }

    /// Sets the field `provisional`.
    #[must_use]
    pub fn provisional(mut self) -> Self {
        self.provisional = true;
        self
    }

    /// Names the granted member of a pool.
    #[must_use]
    pub fn of_member(mut self, member: Arc<str>) -> Self {
        self.member = Some(member);
        self
    }
}

/// The lock is held, or other waiters are before this one. All fields except `needs_release` are optional hints.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Busy {
    /// The time after which core tries again, even without a notification. It begins when this attempt was sent. A good
    /// value is the remaining time of the holder's lease. If the store does not notify waiters, core also tries
    /// earlier.
    pub retry_in: Option<Duration>,
    /// The present holder, for errors and logs.
    pub holder: Option<Arc<Holder>>,
    /// The number of waiters before this one, for the observer.
    pub position: Option<u32>,
    /// Whether core must release the lease ID when this waiter gives up, because the store has a record of the waiter.
    /// Set this only in a backend that declares neither `notifies` nor `fair`. For all others, core always sends that
    /// release.
    pub needs_release: bool,
    /// Whether this attempt was an extra poll that the backend requested to get the lock sooner. `max_attempts` does
    /// not count it.
    #[doc(hidden)]
    pub is_extra: bool,
}

impl Busy {
    /// A reply with the holder and the time until the next attempt, as far as they are known.
    #[must_use]
    pub fn new(holder: Option<Arc<Holder>>, retry_in: Option<Duration>) -> Self {
        Busy { retry_in, holder, position: None, needs_release: false, is_extra: false }
    }

    /// Sets the number of waiters before this one.
    #[must_use]
    pub fn position(mut self, position: u32) -> Self {
        self.position = Some(position);
        self
    }

    /// Sets [`needs_release`](Busy::needs_release).
    #[must_use]
    pub fn needs_release(mut self, needs_release: bool) -> Self {
        self.needs_release = needs_release;
        self
    }
}

/// The reply to [`try_acquire`](crate::backend::AsyncLock::try_acquire).
#[derive(Clone, Debug)]
pub enum AcquireReply {
    /// This lease ID has the lock.
    Granted(Grant),
    /// The lock is not free.
    Busy(Busy),
    /// The pool has no member with the requested [name](Choice::Named).
    NoMember,
}

/// The reply to [`try_acquire_all`](crate::backend::AcquireAll::try_acquire_all).
#[derive(Clone, Debug)]
pub enum AcquireAllReply {
    /// All locks are granted: one grant for each request, in the same order.
    Granted(Vec<Grant>),
    /// No lock is granted, because these locks are not free. Each has the index of its request.
    Busy(Vec<(usize, Busy)>),
}

/// The reply to [`wait`](crate::backend::AsyncLock::wait).
#[derive(Clone, Debug)]
pub enum WaitReply {
    /// The store has granted the lock to this waiter. The ttl began before the notification arrived, so the
    /// [validity](Grant::validity) must not count from the arrival. If the backend does not know the start, it returns
    /// [`Grant::notified`].
    Granted(Grant),
    /// The lock may be free. Core calls [`try_acquire`](crate::backend::AsyncLock::try_acquire) now.
    Retry,
}

/// Consecutive fencing tokens that the store has reserved for one process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_structs)]
pub struct ReservedTokens {
    /// The lowest token.
    pub first: FencingToken,
    /// The number of tokens.
    pub count: NonZeroU32,
}

/// The reply to the renewal of one claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RenewReply {
    /// The lease ID still has the lock, and the lease is extended. Make this reply with [`RenewReply::held`].
    #[non_exhaustive]
    Held {
        /// How long the extended lease lasts. Core never relies on a lease for longer than its ttl, counted from before
        /// the renewal was sent.
        validity: Validity,
        /// The fencing token of the lease, if the store returns it.
        token: Option<FencingToken>,
        /// The number of waiters in the store's queue, if the store returns it.
        waiters: Option<u32>,
        /// The tokens that [`Claim::reserve`] requested: higher than all earlier tokens of this key, and lower than all
        /// later ones.
        reserved: Option<ReservedTokens>,
    },
    /// The claimed grant does not have the lock. Core treats the lease as lost.
    NotHeld,
}

impl RenewReply {
    /// A reply for an extended lease.
    #[must_use]
    pub const fn held(validity: Validity, token: Option<FencingToken>) -> Self {
        RenewReply::Held { validity, token, waiters: None, reserved: None }
    }

    /// Adds the reserved tokens.
    #[must_use]
    pub const fn with_reserved(self, reserved: Option<ReservedTokens>) -> Self {
        match self {
            RenewReply::Held { validity, token, waiters, .. } => {
                RenewReply::Held { validity, token, waiters, reserved }
            }
            RenewReply::NotHeld => self,
        }
    }

    /// Adds the number of waiters in the store's queue.
    #[must_use]
    pub const fn with_waiters(self, count: u32) -> Self {
        match self {
            RenewReply::Held { validity, token, reserved, .. } => {
                RenewReply::Held { validity, token, waiters: Some(count), reserved }
            }
            RenewReply::NotHeld => self,
        }
    }
}

/// The reply to [`release`](crate::backend::AsyncLock::release).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReleaseReply {
    /// The claimed grant had the lock until now.
    Released,
    /// The claimed grant did not have the lock. Any queue position or later grant of its lease ID was still removed.
    NotHeld,
}

impl ReleaseReply {
    /// The reply to the release of `claim`. `removed` is the stored token of the lease that the release has ended, if
    /// there was one.
    #[must_use]
    pub fn of(claim: &Claim, removed: Option<FencingToken>) -> Self {
        if removed.is_some_and(|token| claim.matches_token(token)) { Self::Released } else { Self::NotHeld }
    }
}

/// A report that a backend makes without a request: see [`AsyncLock::event`](crate::backend::AsyncLock::event).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// The lease with this ID is lost. Core notifies its holder.
    Lost(LeaseId, LossReason),
    /// Notifications may be lost, for example after a reconnection. Core makes every waiter try again, and
    /// renews every lease. It does so at most once a second.
    Recheck,
}
