//! The locks of [`crate::locks`] for synchronous code.

use std::{convert::identity, sync::Arc};

use tokio::runtime::Handle;

use super::{
    after_drop::AfterDrop,
    block_on::{block_on, check_blocking_is_allowed},
    guards::{Guard, Guards, ReentrantGuard},
};
use crate::{
    backend::value_store::When,
    driver::background::Background,
    error::lock_error::LockError,
    locker::{
        current,
        held::Held,
        lease::Lease,
        running::{self, BodyOptions, Leases},
    },
    locks::{self, PoolGuard},
    policy::options::{Options, Ttl, setters},
};

macro_rules! lock {
    (
        $(#[$doc:meta])*
        $name:ident { made: $made:literal, guard: $guard:ident, into: $into:expr, lease: $lease:ty }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        #[must_use = "nothing is locked until you call one of its methods"]
        pub struct $name {
            lock: locks::$name,
            runtime: Option<Arc<Background>>,
        }

        impl $name {
            pub(crate) fn new(lock: locks::$name, runtime: Option<Arc<Background>>) -> Self {
                Self { lock, runtime }
            }

            setters!();

            /// Acquires the lock. Blocks until the lock is free, or until the option `wait` ends the call.
            ///
            /// # Errors
            ///
            /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
            pub fn acquire(&self) -> Result<$guard, LockError> {
                let guard = self.block(concat!($made, ".acquire()"), async |lock| lock.acquire().await)?;
                Ok($guard::new($into(guard), self.handle()?, self.runtime.clone()))
            }

            /// Like [`acquire`](Self::acquire), without waiting. To get `None` instead of an error, use
            /// [`acquire_if_free`](Self::acquire_if_free).
            ///
            /// # Errors
            ///
            /// [`LockError::Held`] if the lock is not free. Otherwise as [`acquire`](Self::acquire), without the timeout.
            pub fn try_acquire(&self) -> Result<$guard, LockError> {
                let guard = self.block(concat!($made, ".try_acquire()"), async |lock| lock.try_acquire().await)?;
                Ok($guard::new($into(guard), self.handle()?, self.runtime.clone()))
            }

            /// Acquires the lock if it is free. Returns `None` if it is held.
            ///
            /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
            ///
            /// # Errors
            ///
            /// As [`acquire`](Self::acquire), without the timeout.
            pub fn acquire_if_free(&self) -> Result<Option<$guard>, LockError> {
                let guard = self.block(concat!($made, ".acquire_if_free()"), async |lock| lock.acquire_if_free().await)?;
                let Some(guard) = guard else { return Ok(None) };
                Ok(Some($guard::new($into(guard), self.handle()?, self.runtime.clone())))
            }

            /// Runs `body` under the lock, and returns its result.
            ///
            /// tasklock cannot stop synchronous code. If the lock is lost, `body` runs to its end, and the call then
            /// returns [`LockError::Lost`]. The option [`OnLost::Finish`](crate::OnLost::Finish) returns the result
            /// instead.
            ///
            /// # Errors
            ///
            /// As [`acquire`](Self::acquire), and [`LockError::Lost`].
            pub fn synchronized<R>(&self, body: impl FnOnce() -> R) -> Result<R, LockError> {
                self.synchronized_with(|_| body())
            }

            /// Runs `body` under the lock, and passes it the lease: see [`synchronized`](Self::synchronized).
            ///
            /// # Errors
            ///
            /// As [`synchronized`](Self::synchronized).
            pub fn synchronized_with<R>(&self, body: impl FnOnce($lease) -> R) -> Result<R, LockError> {
                let mut after_panic = AfterDrop::of_body(self.runtime.clone(), self.lock.locker().ok());
                self.block(concat!($made, ".synchronized_with(body)"), async |lock| {
                    let guard = lock.acquire().await?;
                    run(guard.into(), lock.body_options(), &mut after_panic, body).await
                })
            }

            /// Runs `body` under the lock if the lock is free. Returns `None`, without running `body`, if it is held.
            ///
            /// # Errors
            ///
            /// As [`synchronized`](Self::synchronized), without the timeout.
            pub fn try_synchronized<R>(&self, body: impl FnOnce() -> R) -> Result<Option<R>, LockError> {
                check_blocking_is_allowed(concat!($made, ".try_synchronized(body)"))?;
                self.try_synchronized_with(|_| body())
            }

            /// Runs `body` under the lock if the lock is free, and passes it the lease: see
            /// [`try_synchronized`](Self::try_synchronized).
            ///
            /// # Errors
            ///
            /// As [`try_synchronized`](Self::try_synchronized).
            pub fn try_synchronized_with<R>(&self, body: impl FnOnce($lease) -> R) -> Result<Option<R>, LockError> {
                let mut after_panic = AfterDrop::of_body(self.runtime.clone(), self.lock.locker().ok());
                self.block(concat!($made, ".acquire_if_free()"), async |lock| match lock.acquire_if_free().await? {
                    Some(guard) => run(guard.into(), lock.body_options(), &mut after_panic, body).await.map(Some),
                    None => Ok(None),
                })
            }

            /// Runs an asynchronous call on the lock, and blocks until it ends.
            ///
            /// # Errors
            ///
            /// The errors of the call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
            pub fn call<R>(&self, call: impl AsyncFnOnce(&locks::$name) -> Result<R, LockError>) -> Result<R, LockError> {
                self.block($made, call)
            }

            fn block<R>(
                &self,
                instead: &'static str,
                call: impl AsyncFnOnce(&locks::$name) -> Result<R, LockError>,
            ) -> Result<R, LockError> {
                check_blocking_is_allowed(instead)?;
                block_on(&self.handle()?, call(&self.lock))
            }

            fn handle(&self) -> Result<Handle, LockError> {
                Ok(self.lock.locker()?.driver().runtime().clone())
            }

            fn set(self, set: impl Fn(&mut Options)) -> Self {
                Self { lock: self.lock.set(set), runtime: self.runtime }
            }
        }
    };
}

impl locks::KeyLock {
    /// Returns this lock for synchronous code.
    pub fn blocking(self) -> KeyLock {
        KeyLock::new(self, None)
    }
}

lock! {
    /// A lock on one key. Made by [`Locker::key`](super::Locker::key) and
    /// [`Locker::semaphore`](super::Locker::semaphore).
    KeyLock { made: "locker.key(key)", guard: Guard, into: identity, lease: Lease }
}

lock! {
    /// A lock that its owner can acquire several times. Made by [`Locker::reentrant`](super::Locker::reentrant).
    ReentrantKey { made: "locker.reentrant(key, owner)", guard: ReentrantGuard, into: identity, lease: Lease }
}

lock! {
    /// A lock on several keys: all of them, or none. Made by [`Locker::all`](super::Locker::all).
    AllKeys { made: "locker.all(keys)", guard: Guards, into: identity, lease: Vec<Lease> }
}

lock! {
    /// A lock on any one of several keys, whichever is free. Made by [`Locker::any`](super::Locker::any).
    AnyKey { made: "locker.any(keys)", guard: Guard, into: identity, lease: Lease }
}

lock! {
    /// A pool of members, such as licences. Made by [`Locker::pool`](super::Locker::pool).
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{LockError, Locker, MemoryLock, blocking};
    /// # fn main() -> Result<(), LockError> {
    /// # let lock = blocking::Locker::start(async { Locker::new(MemoryLock::new()) })?;
    /// let ports = lock.pool("ports");
    /// ports.assign(["8001", "8002"])?;
    /// let guard = ports.acquire()?;
    /// assert_eq!(guard.member(), Some("8001"));
    /// # Ok(()) }
    /// ```
    Pool { made: "locker.pool(name)", guard: Guard, into: PoolGuard::into_guard, lease: Lease }
}

lock! {
    /// One member of a pool. Made by [`Pool::member`].
    PoolMember { made: "pool.member(name)", guard: Guard, into: PoolGuard::into_guard, lease: Lease }
}

impl Pool {
    /// Replaces all members of the pool, in one atomic step: see [`locks::Pool::assign`].
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn assign<M: AsRef<str>>(&self, members: impl IntoIterator<Item = M>) -> Result<(), LockError> {
        self.block("locker.pool(name).assign(members)", async |pool| pool.assign(members).await)
    }

    /// Returns one member of the pool: see [`locks::Pool::member`].
    pub fn member(&self, name: impl AsRef<str>) -> PoolMember {
        PoolMember::new(self.lock.member(name), self.runtime.clone())
    }
}

/// A read-write lock. Made by [`Locker::rw`](super::Locker::rw).
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until you call one of its methods"]
pub struct RwKey {
    reader: KeyLock,
    writer: KeyLock,
}

impl RwKey {
    pub(crate) fn new(lock: &locks::RwKey, runtime: &Option<Arc<Background>>) -> Self {
        let side = |lock| KeyLock::new(lock, runtime.clone());
        RwKey { reader: side(lock.reader()), writer: side(lock.writer()) }
    }

    /// Acquires the lock as a reader. Blocks until no writer holds the lock: see [`locks::RwKey::read`].
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`].
    pub fn read(&self) -> Result<Guard, LockError> {
        check_blocking_is_allowed("locker.rw(key).read()")?;
        self.reader.acquire()
    }

    /// Like [`read`](Self::read), without waiting. To get `None` instead of an error, use
    /// [`read_if_free`](Self::read_if_free).
    ///
    /// # Errors
    ///
    /// [`LockError::Held`] if the lock is not free. Otherwise as [`read`](Self::read), without the timeout.
    pub fn try_read(&self) -> Result<Guard, LockError> {
        check_blocking_is_allowed("locker.rw(key).try_read()")?;
        self.reader.try_acquire()
    }

    /// Acquires the lock as a reader, without waiting. Returns `None` if a writer holds the lock or waits for it.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire_if_free`].
    pub fn read_if_free(&self) -> Result<Option<Guard>, LockError> {
        check_blocking_is_allowed("locker.rw(key).read_if_free()")?;
        self.reader.acquire_if_free()
    }

    /// Acquires the lock as a writer. Blocks until the lock is free: see [`locks::RwKey::write`].
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`].
    pub fn write(&self) -> Result<Guard, LockError> {
        check_blocking_is_allowed("locker.rw(key).write()")?;
        self.writer.acquire()
    }

    /// Like [`write`](Self::write), without waiting. To get `None` instead of an error, use
    /// [`write_if_free`](Self::write_if_free).
    ///
    /// # Errors
    ///
    /// [`LockError::Held`] if the lock is not free. Otherwise as [`write`](Self::write), without the timeout.
    pub fn try_write(&self) -> Result<Guard, LockError> {
        check_blocking_is_allowed("locker.rw(key).try_write()")?;
        self.writer.try_acquire()
    }

    /// Acquires the lock as a writer, without waiting. Returns `None` if the lock is held.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire_if_free`].
    pub fn write_if_free(&self) -> Result<Option<Guard>, LockError> {
        check_blocking_is_allowed("locker.rw(key).write_if_free()")?;
        self.writer.acquire_if_free()
    }

    /// Returns the lock that readers share, to set options or to run a body. Unlike [`read`](Self::read), this call
    /// acquires nothing.
    pub fn reader(&self) -> &KeyLock {
        &self.reader
    }

    /// Returns the lock that a writer holds alone, to set options or to run a body. Unlike [`write`](Self::write), this
    /// call acquires nothing.
    pub fn writer(&self) -> &KeyLock {
        &self.writer
    }
}

/// The value stored with a key. Made by [`Locker::value`](super::Locker::value).
///
/// Each method has the errors of its asynchronous counterpart, and [`LockError::BlockingInAsync`] on a thread that runs
/// tokio tasks.
#[derive(Clone, Debug)]
#[must_use = "nothing is read or changed until you call one of its methods"]
pub struct LockValue {
    value: locks::LockValue,
    runtime: Option<Arc<Background>>,
}

impl LockValue {
    pub(crate) fn new(value: locks::LockValue, runtime: Option<Arc<Background>>) -> Self {
        LockValue { value, runtime }
    }

    /// Returns the value, or `None` if there is none: see [`locks::LockValue::get`].
    pub fn get(&self) -> Result<Option<String>, LockError> {
        self.block(async |value| value.get().await)
    }

    /// Sets the value: see [`locks::LockValue::set`].
    pub fn set(&self, value: impl Into<String> + Send, keep: impl Into<Ttl> + Send) -> Result<(), LockError> {
        self.block(async |of| of.set(value, keep).await)
    }

    /// Sets the value on a condition: see [`locks::LockValue::set_if`].
    pub fn set_if(
        &self,
        when: When,
        value: impl Into<String> + Send,
        keep: impl Into<Ttl> + Send,
    ) -> Result<bool, LockError> {
        self.block(async |of| of.set_if(when, value, keep).await)
    }

    /// Deletes the value on a condition: see [`locks::LockValue::delete_if`].
    pub fn delete_if(&self, when: When) -> Result<bool, LockError> {
        self.block(async |value| value.delete_if(when).await)
    }

    fn block<R>(&self, call: impl AsyncFnOnce(&locks::LockValue) -> Result<R, LockError>) -> Result<R, LockError> {
        check_blocking_is_allowed("locker.value(key)")?;
        let _until_done = &self.runtime;
        block_on(self.value.locker()?.driver().runtime(), call(&self.value))
    }
}

/// A panic of the body drops `held` inside `block_on`, where nothing may wait. So `after_panic` waits for that release
/// outside.
async fn run<L: Leases, R>(
    held: Held<'_>,
    ending: BodyOptions,
    after_panic: &mut AfterDrop,
    body: impl FnOnce(L) -> R,
) -> Result<R, LockError> {
    after_panic.watch(|| held.leases());
    running::run(held, ending, async |leases| current::blocking(|| body(leases))).await
}
