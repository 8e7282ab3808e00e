//! Deprecated names, kept so that programs written against commit 79d1d8b still build.
//!
//! Everything here forwards to its successor, and nothing else in this crate uses it.

#![allow(deprecated, clippy::future_not_send)]

use std::{future::Future, sync::Arc, time::Duration};

use crate::{Demand, Guard, Lease, LockError, Locker, LossReason, Reach, Ttl, backend, blocking, inspect};

// Moved items are re-exported, although a re-export cannot cause a deprecation warning. An alias would be a distinct
// item, and so ambiguous in a program with both `use tasklock::*` and `use tasklock::locks::*`. Traits cannot have an
// alias at all.
#[doc(hidden)]
pub use crate::{
    backend::{
        AcquireAll as Many, Applied, AsyncLock, BackendError, BoxFuture, Busy, Capabilities, Claim, Clock, Event,
        Expiry, Grant, Intent, Mode, Mono, Page, PoolChange, PoolStore as Pools, Request, Revoke as Administer,
        StepResult, Validity, ValueStore as Values, Withdrawn, wall_micros,
    },
    errors::{InvalidKey, InvalidOption, InvalidUrl, StaleToken},
    inspect::{Drained, Health, Holder, Owner, Stats},
    keys::{IntoKey, Key, KeyWriter},
    locks::{
        AllKeys, AnyKey, Guards, KeyLock, LockValue, Pool, PoolGuard, ReentrantGuard, ReentrantKey, ReleaseOutcome,
        RwKey, Scan,
    },
};

/// Marks each item as hidden and deprecated. The text says what to write instead.
macro_rules! old {
    ($($instead:literal: $item:item)*) => {$(
        #[doc(hidden)]
        #[deprecated = concat!("write `", $instead, "`")]
        $item
    )*};
}

old! {
    "backend::AcquireReply": pub type Attempt = backend::AcquireReply;
    "backend::ValueChange": pub type Change = backend::ValueChange;
    "backend::LeaseId": pub type Nonce = backend::LeaseId;
    "backend::Extensions": pub type Powers<'a> = backend::Extensions<'a>;
    "backend::ReleaseReply": pub type Released = backend::ReleaseReply;
    "backend::RenewReply": pub type Renewed = backend::RenewReply;
    "Reach": pub type Scope = Reach;
    "locks::KeyLock": pub type Semaphore = KeyLock;
    "backend::ReservedTokens": pub type Span = backend::ReservedTokens;
    "inspect::LockState": pub type State = inspect::LockState;
    "backend::AcquireAllReply": pub type Together = backend::AcquireAllReply;
    "backend::WaitReply": pub type Wake = backend::WaitReply;

    "Capabilities::by_session":
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Loss { Lease, Session, Kernel }

    "Capabilities::notifies":
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum WakeBy { Push, Poll }

    // A separate enum instead of an alias, because a variant with data cannot have a second name.
    "inspect::Availability":
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum Status { Free, Locked(Arc<Holder>), Unavailable(Arc<Holder>), Endless(Arc<Holder>) }
}

/// Gives each variant its old name, too.
macro_rules! old_variants {
    ($($of:ty: $old:ident = $new:ident;)*) => {$(
        #[allow(non_upper_case_globals)]
        impl $of {
            #[doc(hidden)]
            #[deprecated = concat!("write `", stringify!($new), "`")]
            pub const $old: Self = Self::$new;
        }
    )*};
}

old_variants! {
    LossReason: Stolen = Revoked;
    ReleaseOutcome: KeptBack = Deferred;
    backend::ReleaseReply: NotOwner = NotHeld;
    backend::RenewReply: NotOwner = NotHeld;
}

impl Locker {
    #[doc(hidden)]
    #[deprecated = "write `inspect_all`"]
    pub async fn who<K: IntoKey>(&self, keys: impl IntoIterator<Item = K>) -> Result<Vec<(Key, State)>, LockError> {
        self.inspect_all(keys).await
    }

    #[doc(hidden)]
    #[deprecated = "write `availability`"]
    pub async fn status(&self, key: impl IntoKey, patience: Duration) -> Result<Status, LockError> {
        Ok(self.inspect(key).await?.status(patience))
    }
}

impl State {
    #[doc(hidden)]
    #[deprecated = "write `availability`"]
    #[must_use]
    pub fn status(&self, patience: Duration) -> Status {
        match self.availability(patience) {
            inspect::Availability::Free => Status::Free,
            inspect::Availability::ExpiresInTime(holder) => Status::Locked(holder),
            inspect::Availability::ExpiresLater(holder) => Status::Unavailable(holder),
            inspect::Availability::NoKnownExpiry(holder) => Status::Endless(holder),
        }
    }
}

impl Pool {
    #[doc(hidden)]
    #[deprecated = "write `inspect_all`"]
    pub async fn who<M: AsRef<str>>(
        &self,
        members: impl IntoIterator<Item = M>,
    ) -> Result<Vec<(Arc<str>, Option<State>)>, LockError> {
        self.inspect_all(members).await
    }
}

impl RwKey {
    #[doc(hidden)]
    #[deprecated = "write `reader().synchronized(body)`"]
    pub async fn synchronized_read<F: Future>(&self, body: F) -> Result<F::Output, LockError> {
        self.reader().synchronized(body).await
    }

    #[doc(hidden)]
    #[deprecated = "write `writer().synchronized(body)`"]
    pub async fn synchronized_write<F: Future>(&self, body: F) -> Result<F::Output, LockError> {
        self.writer().synchronized(body).await
    }
}

impl KeyLock {
    #[doc(hidden)]
    #[deprecated = "write `lock.rw(key).reader()`"]
    pub fn shared(self) -> Self {
        self.for_reader()
    }

    #[doc(hidden)]
    #[deprecated = "write `lock.semaphore(key, permits)`"]
    pub fn permits(self, permits: u32) -> Self {
        self.with_permits(permits)
    }
}

impl Pool {
    /// Returns the name of the pool, or an empty string if the name is invalid or the backend does not support pools.
    #[doc(hidden)]
    #[deprecated = "keep the name that you passed to `lock.pool`"]
    #[must_use]
    pub fn name(&self) -> &str {
        self.key().map_or("", Key::name)
    }
}

macro_rules! update {
    ($($guard:ty),*) => {$(
        impl $guard {
            #[doc(hidden)]
            #[deprecated = "write `set_value`, and `extend` if the lease needs this ttl"]
            pub async fn update(&self, value: impl Into<String> + Send, ttl: impl Into<Ttl> + Send) -> Result<(), LockError> {
                let ttl = ttl.into();
                self.extend(ttl).await?;
                self.set_value(value, ttl).await
            }
        }
    )*};
}

update!(Guard, ReentrantGuard);

macro_rules! if_free {
    ($($lock:ty, $receiver:ty, $leases:ty;)*) => {$(
        impl $lock {
            #[doc(hidden)]
            #[deprecated = "write `try_synchronized_with`"]
            pub async fn synchronized_if_free_with<F, Fut>(self: $receiver, body: F) -> Result<Option<Fut::Output>, LockError>
            where
                F: FnOnce($leases) -> Fut,
                Fut: Future,
            {
                self.try_synchronized_with(body).await
            }
        }
    )*};
}

if_free! {
    KeyLock, Self, Lease;
    ReentrantKey, &Self, Lease;
    AllKeys, &Self, Vec<Lease>;
}

macro_rules! blocking_locks {
    ($($lock:ty, $leases:ty;)*) => {$(
        impl $lock {
            #[doc(hidden)]
            #[deprecated = "set the options on this lock itself"]
            pub fn with(self, set: impl FnOnce(Self) -> Self) -> Self {
                set(self)
            }

            #[doc(hidden)]
            #[deprecated = "write `try_synchronized_with`"]
            pub fn synchronized_if_free_with<R>(&self, body: impl FnOnce($leases) -> R) -> Result<Option<R>, LockError> {
                self.try_synchronized_with(body)
            }
        }
    )*};
}

blocking_locks! {
    blocking::KeyLock, Lease;
    blocking::ReentrantKey, Lease;
    blocking::AllKeys, Vec<Lease>;
    blocking::AnyKey, Lease;
    blocking::Pool, Lease;
}

/// Gives each method of a builder its old name, too.
macro_rules! old_setters {
    ($($of:ty: $([$constant:tt])? $old:ident($($name:ident: $argument:ty)?) = $new:ident($($value:expr)?);)*) => {$(
        impl<'a> $of {
            #[doc(hidden)]
            #[deprecated = concat!("write `", stringify!($new), "`")]
            #[must_use]
            pub $($constant)? fn $old(self $(, $name: $argument)?) -> Self {
                self.$new($($value)?)
            }
        }
    )*};
}

old_setters! {
    Demand: push() = notifies();
    Demand: scope(at_least: Reach) = reach(at_least);
    Capabilities: [const] loss(loss: Loss) = by_session(matches!(loss, Loss::Session));
    Capabilities: [const] wake(wake: WakeBy) = notifies(matches!(wake, WakeBy::Push));
    Capabilities: [const] spans(spans: bool) = reserves_tokens(spans);
    Capabilities: [const] scope(scope: Reach) = reach(scope);
    Busy: noted(noted: bool) = needs_release(noted);
    Grant: to_confirm() = provisional();
    Renewed: [const] with_more(span: Option<Span>) = with_reserved(span);
    Powers<'a>: with_administer(power: &'a dyn Administer) = with_revoke(power);
    Powers<'a>: with_many(power: &'a dyn Many) = with_acquire_all(power);
}

#[doc(hidden)]
impl From<Request> for Claim {
    fn from(request: Request) -> Self {
        Claim::of(&request)
    }
}
