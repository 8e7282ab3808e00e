//! Support for the code that `#[synchronized]` generates, in addition to the public API.

use std::{fmt, ops::Deref, pin::Pin, sync::Arc};

use tokio::sync::SetOnce;

use crate::{
    blocking,
    error::lock_error::LockError,
    locker::{locker::Locker, scope::default_locker, synchronized::check_body},
    locks::{AllKeys, KeyLock, ReentrantKey},
    model::key::{
        encode::LockKey,
        name::{InvalidKey, Key},
    },
};

pub use crate::{locker::current::lend, model::key::encode::KeyBuilder};

/// Returns the default locker, for functions without the option `lock`.
pub fn locker() -> Result<Locker, LockError> {
    default_locker()
}

/// Creates a lock on `key`. Its first call reports the error of either argument.
pub fn key_lock(locker: Result<Locker, LockError>, key: Result<Key, InvalidKey>) -> KeyLock {
    match (locker, key) {
        (Ok(locker), key) => locker.key(key),
        (Err(error), key) => KeyLock::new(Err(error), key),
    }
}

/// The option `shared`.
pub fn shared(lock: KeyLock) -> KeyLock {
    lock.for_reader()
}

/// The option `permits`.
pub fn permits(lock: KeyLock, permits: u32) -> KeyLock {
    lock.with_permits(permits)
}

/// The option `all`.
pub fn all_keys<const N: usize>(locker: Result<Locker, LockError>, keys: [Result<Key, InvalidKey>; N]) -> AllKeys {
    AllKeys::new(locker, keys)
}

/// The option `reentrant`.
pub fn reentrant(lock: KeyLock, owner: &(impl fmt::Display + ?Sized)) -> ReentrantKey {
    ReentrantKey::new(lock, &owner.to_string())
}

/// Runs the statements of a function, and catches their `return`. The bound lets the result borrow from the arguments.
pub fn call<T>(body: impl FnOnce() -> T) -> T {
    body()
}

/// Fails if the future that a function has returned is a spawned task.
#[inline(always)]
pub fn check_boxed_body<F>(_: &Pin<Box<F>>) -> Result<(), LockError> {
    check_body::<F>()
}

/// Passes the lease to an async block that was created before the lock was acquired. Implements the option `guard`.
#[derive(Clone, Debug)]
pub struct LeaseCell<T>(Arc<SetOnce<T>>);

impl<T: Clone + Send + Sync> LeaseCell<T> {
    /// A cell without a lease.
    #[must_use]
    pub fn empty() -> Self {
        LeaseCell(Arc::new(SetOnce::new()))
    }

    /// Stores the lease, once the lock is held.
    pub fn set(self, lease: T) {
        drop(self.0.set(lease));
    }

    /// Waits until the lock is held.
    pub async fn get(self) -> T {
        self.0.wait().await.clone()
    }
}

/// A variable that is used in a key, and that a later statement shadows. Its type may not be usable in a key yet, such
/// as an `Option` before it is unwrapped.
///
/// `(&&&Early(&value)).value(&mut exists)` selects the first of the three traits below that fits the type.
#[derive(Debug)]
pub struct Early<'a, T: ?Sized>(pub &'a T);

macro_rules! early {
    ($(#[$doc:meta])* $name:ident for $early:ty, [$($bound:tt)*], $value:ty, $(#[$warning:meta])? |$this:ident, $exists:pat_param| $get:expr) => {
        $(#[$doc])*
        pub trait $name<'a, T: ?Sized $($bound)*> {
            /// Returns the value, or sets `exists` to false.
            fn value(&self, exists: &mut bool) -> &'a $value;

            /// Like `value`, but causes a compiler warning if the type cannot be used in a key.
            $(#[$warning])?
            fn value_at_return(&self, exists: &mut bool) -> &'a $value {
                self.value(exists)
            }
        }

        impl<'a, T: ?Sized $($bound)*> $name<'a, T> for $early {
            fn value(&self, $exists: &mut bool) -> &'a $value {
                let $this = self;
                $get
            }
        }
    };
}

early! {
    /// Selected if the value implements `LockKey`.
    EarlyKey for &&Early<'a, T>, [+ LockKey], T, |early, _| early.0
}

early! {
    /// Selected if the value dereferences to a type that implements `LockKey`.
    EarlyPointer for &Early<'a, T>, [+ Deref<Target: LockKey + 'a>], T::Target, |early, _| early.0
}

early! {
    /// The fallback for a value that cannot be used in a key.
    EarlyOther for Early<'a, T>, [], str,
    #[deprecated = "a `return` comes before this value is available for the key, so its future runs without a lock: move the \
                    `return`, or accept this with the option `early_return = unlocked`"]
    |_early, exists| {
        *exists = false;
        ""
    }
}

/// A variable in a key that was declared as a reference parameter, but may now be shadowed by a copy, as after
/// `let id = *id;`.
///
/// If the type has `Deref`, its target names the lock, because the type itself might give another key than in earlier
/// versions. Otherwise a call of `target` finds the method of [`NoPointer`].
#[derive(Debug)]
pub struct MaybePointer<'a, T: ?Sized>(NoPointer<'a, T>);

impl<'a, T: ?Sized> MaybePointer<'a, T> {
    /// Wraps the value.
    pub fn of(value: &'a T) -> Self {
        MaybePointer(NoPointer(value))
    }
}

impl<'a, T: ?Sized + Deref> MaybePointer<'a, T> {
    /// Dereferences the value.
    #[must_use]
    pub fn target(&self) -> &'a T::Target {
        self.0.0
    }
}

impl<'a, T: ?Sized> Deref for MaybePointer<'a, T> {
    type Target = NoPointer<'a, T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// A value that cannot be dereferenced.
#[derive(Debug)]
pub struct NoPointer<'a, T: ?Sized>(&'a T);

impl<'a, T: ?Sized> NoPointer<'a, T> {
    /// Returns the value itself.
    #[must_use]
    pub fn target(&self) -> &'a T {
        self.0
    }
}

/// A value that the option `lock` accepts.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a locker",
    label = "expected a `Locker`",
    note = "`lock = …` takes a `Locker` or a `blocking::Locker`, a reference to one, or an `Arc`, `Option` or `Result` of one"
)]
#[allow(clippy::wrong_self_convention)] // `lock = self.locker` must not move out of `self`
pub trait IntoLocker {
    /// Returns the locker.
    fn into_locker(&self) -> Result<Locker, LockError>;
}

impl IntoLocker for Locker {
    fn into_locker(&self) -> Result<Locker, LockError> {
        Ok(self.clone())
    }
}

impl IntoLocker for blocking::Locker {
    fn into_locker(&self) -> Result<Locker, LockError> {
        self.as_async().into_locker()
    }
}

impl<T: IntoLocker + ?Sized> IntoLocker for &T {
    fn into_locker(&self) -> Result<Locker, LockError> {
        (**self).into_locker()
    }
}

impl<T: IntoLocker + ?Sized> IntoLocker for Arc<T> {
    fn into_locker(&self) -> Result<Locker, LockError> {
        (**self).into_locker()
    }
}

impl<T: IntoLocker> IntoLocker for Option<T> {
    fn into_locker(&self) -> Result<Locker, LockError> {
        self.as_ref().ok_or(LockError::NoLocker)?.into_locker()
    }
}

impl<T: IntoLocker, E: Clone + Into<LockError>> IntoLocker for Result<T, E> {
    fn into_locker(&self) -> Result<Locker, LockError> {
        self.as_ref().map_err(|error| error.clone().into())?.into_locker()
    }
}

/// Finds the value of a key behind references, boxes and guards. A method call dereferences them, but a generic
/// parameter does not.
pub trait AsLockKey {
    /// Returns the value itself.
    fn as_lock_key(&self) -> &Self {
        self
    }
}

impl<T: LockKey + ?Sized> AsLockKey for T {}

/// Gives an `Option` in a key its own error message.
pub trait OptionalKey {
    /// Never compiles: no `Option` is [`Certain`].
    fn as_lock_key(&self) -> &str
    where
        Self: Certain,
    {
        ""
    }
}

impl<T> OptionalKey for Option<T> {}

/// A value that cannot be `None`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be used in a lock key: it may be `None`",
    label = "may be `None`",
    note = "take the value itself as the argument, or write a `key = …` that also handles `None`"
)]
pub trait Certain {}

/// A return type that can contain a [`LockError`].
#[diagnostic::on_unimplemented(
    message = "`#[synchronized]` cannot return a lock error as `{Self}`",
    label = "not a `Result` whose error implements `From<LockError>`",
    note = "add `on_error = …` to the attribute, or implement `From<tasklock::LockError>` if the error type is your own"
)]
pub trait Outcome {
    /// Returns the error as this type.
    fn refused(error: LockError) -> Self;
}

#[diagnostic::do_not_recommend]
impl<T, E: From<LockError>> Outcome for Result<T, E> {
    fn refused(error: LockError) -> Self {
        Err(error.into())
    }
}

/// An argument that both the body and `on_error` use.
#[diagnostic::on_unimplemented(
    message = "`on_error` cannot use this `{Self}`: it was moved into the body",
    label = "moved into the body",
    note = "take the argument by reference, or use it in only one of the two"
)]
pub trait Copied {}

#[diagnostic::do_not_recommend]
impl<T: Copy> Copied for T {}

/// Compiles only if the argument still exists after the body has taken it.
pub fn copied<T: Copied>(_: &T) {}

/// A return type that can say that the body did not run because the lock was held.
#[diagnostic::on_unimplemented(
    message = "`skip_if_locked` cannot return `{Self}` for a skipped call",
    label = "not `()`, `Option<_>`, or a `Result` of those",
    note = "return `()`, `Option<_>`, or a `Result` of those"
)]
pub trait Skip {
    /// Returns the result of a skipped call.
    fn skipped() -> Self;
}

impl Skip for () {
    fn skipped() -> Self {}
}

impl<T> Skip for Option<T> {
    fn skipped() -> Self {
        None
    }
}

impl<S: Skip, E> Skip for Result<S, E> {
    fn skipped() -> Self {
        Ok(S::skipped())
    }
}

/// Logs the error of a function without a return type, because callers often spawn such a function and ignore its
/// result.
pub fn log_refused(function: &str, error: &LockError) {
    tracing::error!(target: "tasklock", function, "the function did not run, or was cancelled: {error}");
}

/// The option `on_error = panic`.
///
/// # Panics
///
/// Always.
pub fn panic_refused(function: &str, error: LockError) -> ! {
    panic!("{function}: {error}")
}
