//! [`RwKey`]: a read-write lock.

use super::keyed::KeyLock;
use crate::{
    error::lock_error::LockError,
    locker::{guard::Guard, locker::Locker},
    model::key::name::IntoKey,
    policy::options::{Options, setters},
};

/// A read-write lock on one key, made by [`Locker::rw`](crate::Locker::rw): many readers, or one writer.
///
/// Each reader has its own lease and its own fencing token. That token is higher than the tokens of all earlier
/// writers, and lower than those of all later writers. Between two writers, readers get their tokens in any order, even
/// within one task.
///
/// If the backend serves waiters in order, a waiting writer blocks later readers. On other backends, a steady stream of
/// readers can keep a writer waiting.
///
/// A writer becomes a reader with [`Guard::downgrade`]. A reader cannot become a writer.
///
/// A `synchronized` body that holds the read lock may acquire it again. If a writer has begun to wait, the second
/// acquisition shares the lease, the token and the options of the first.
///
/// **Do not acquire the read lock again under a plain guard, or in a task that the body has spawned.** tasklock cannot
/// see that you already hold it. If a writer has begun to wait, your second call waits for the writer, and the writer
/// waits for you.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let catalogue = lock.rw("catalogue");
/// let readers = (catalogue.read().await?, catalogue.read().await?);
/// assert!(catalogue.write_if_free().await?.is_none());
/// drop(readers);
/// let items = catalogue.writer().synchronized(async { vec!["chair"] }).await?;
/// # assert_eq!(items.len(), 1);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until you call one of its methods"]
pub struct RwKey {
    reader: KeyLock,
    writer: KeyLock,
}

impl Locker {
    /// Creates a read-write lock on `key`: many readers, or one writer.
    pub fn rw(&self, key: impl IntoKey) -> RwKey {
        RwKey::new(self.key(key))
    }
}

impl RwKey {
    pub(crate) fn new(lock: KeyLock) -> Self {
        let reader = lock.clone().for_reader();
        let writer = match reader.locker() {
            Ok(_) => lock,
            Err(error) => lock.failing(error),
        };
        RwKey { reader, writer }
    }

    setters!();

    /// Returns the lock that readers share. Use it to set options, or to run a body as a reader.
    pub fn reader(&self) -> KeyLock {
        self.reader.clone()
    }

    /// Returns the lock that a writer holds alone. Use it to set options, or to run a body as a writer.
    pub fn writer(&self) -> KeyLock {
        self.writer.clone()
    }

    /// Acquires the lock as a reader. Waits until no writer holds the lock.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`].
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`](crate::Locker::acquire).
    pub async fn read(&self) -> Result<Guard, LockError> {
        self.reader.acquire().await
    }

    /// Like [`read`](Self::read), without waiting. To get `None` instead of an error, use
    /// [`read_if_free`](Self::read_if_free).
    ///
    /// # Errors
    ///
    /// [`LockError::Held`] if the lock is not free. Otherwise as [`read`](Self::read), without the timeout.
    ///
    /// # Cancel safety
    ///
    /// As [`read`](Self::read).
    pub async fn try_read(&self) -> Result<Guard, LockError> {
        self.reader.try_acquire().await
    }

    /// Acquires the lock as a reader, without waiting. Returns `None` if a writer holds the lock or waits for it.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire_if_free`].
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`](crate::Locker::acquire).
    pub async fn read_if_free(&self) -> Result<Option<Guard>, LockError> {
        self.reader.acquire_if_free().await
    }

    /// Acquires the lock as a writer. Waits until it is free.
    ///
    /// A reader cannot become a writer. If the calling task still has its guard as a reader, drop that first: otherwise
    /// this call waits for it.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`].
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`](crate::Locker::acquire).
    pub async fn write(&self) -> Result<Guard, LockError> {
        self.writer.acquire().await
    }

    /// Like [`write`](Self::write), without waiting. To get `None` instead of an error, use
    /// [`write_if_free`](Self::write_if_free).
    ///
    /// # Errors
    ///
    /// [`LockError::Held`] if the lock is not free. Otherwise as [`write`](Self::write), without the timeout.
    ///
    /// # Cancel safety
    ///
    /// As [`write`](Self::write).
    pub async fn try_write(&self) -> Result<Guard, LockError> {
        self.writer.try_acquire().await
    }

    /// Acquires the lock as a writer, without waiting. Returns `None` if the lock is held.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire_if_free`].
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`](crate::Locker::acquire).
    pub async fn write_if_free(&self) -> Result<Option<Guard>, LockError> {
        self.writer.acquire_if_free().await
    }

    fn set(self, set: impl Fn(&mut Options)) -> Self {
        RwKey { reader: self.reader.set(&set), writer: self.writer.set(&set) }
    }
}
