//! [`Target`]: what a lock locks, with its options.

use std::sync::Arc;

use crate::{error::lock_error::LockError, locker::locker::Locker, policy::options::Options};

/// The locker, keys and options of a lock, or the error of an invalid argument. Creating a lock never fails, so every
/// call on the lock returns this error instead.
#[derive(Clone, Debug)]
pub(crate) struct Target<T>(Result<Parts<T>, LockError>);

#[derive(Clone, Debug)]
pub(crate) struct Parts<T> {
    pub(crate) locker: Locker,
    pub(crate) of: T,
    pub(crate) options: Arc<Options>,
}

impl<T> Target<T> {
    pub(crate) fn new(locker: Result<Locker, LockError>, of: impl FnOnce(&Locker) -> Result<T, LockError>) -> Self {
        Target(locker.and_then(|locker| {
            let of = of(&locker)?;
            let options = locker.options().clone();
            Ok(Parts { locker, of, options })
        }))
    }

    pub(crate) fn get(&self) -> Result<&Parts<T>, LockError> {
        self.0.as_ref().map_err(Clone::clone)
    }

    pub(crate) fn set(mut self, set: impl FnOnce(&mut Options)) -> Self {
        if let Ok(parts) = &mut self.0 {
            set(Arc::make_mut(&mut parts.options));
        }
        self
    }

    /// Stores the error of an argument, unless there is an earlier one.
    pub(crate) fn checked(mut self, argument: Result<(), impl Into<LockError>>) -> Self {
        if let (Ok(_), Err(error)) = (&self.0, argument) {
            self.0 = Err(error.into());
        }
        self
    }

    pub(crate) fn locker(&self) -> Result<&Locker, LockError> {
        self.get().map(|parts| &parts.locker)
    }

    pub(crate) fn options(&self) -> Result<&Arc<Options>, LockError> {
        self.get().map(|parts| &parts.options)
    }
}
