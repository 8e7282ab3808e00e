//! [`LockValue`]: a short text stored with a key.

use std::{fmt, sync::Arc, time::Duration};

use crate::{
    backend::{
        ValueChange,
        erased::gone,
        value_store::{When, check_keep, check_value},
    },
    driver::{driver::Driver, questions::QueryOptions},
    error::lock_error::LockError,
    locker::{
        current::{current, is_under_lock},
        locker::Locker,
    },
    model::key::name::{IntoKey, Key},
    policy::{
        options::{Options, Ttl},
        part::Part,
        time_limits::{CallTimer, TimeLimit},
    },
    runtime::{call_context::Priority, clock::Mono},
};

/// A short text that the store keeps for one key. Made by [`Locker::value`](crate::Locker::value). Every process can
/// read and change it.
///
/// The value is independent of the lock: it needs no holder, and ends at the time that its writer has set. A holder can
/// use [`Guard::set_value`](crate::Guard::set_value), which changes nothing if the lock was lost.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use std::time::Duration;
/// # use tasklock::{Locker, MemoryLock, When};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let version = lock.value("catalogue");
/// let hour = Duration::from_hours(1);
/// assert!(version.set_if(When::Less(7), "7", hour).await?, "there was none");
/// assert!(!version.set_if(When::Less(6), "6", hour).await?, "it only rises");
///
/// let guard = lock.acquire("import").await?;
/// guard.set_value("half done", Duration::from_secs(30)).await?;
/// assert_eq!(lock.value("import").get().await?.as_deref(), Some("half done"));
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "nothing is read or changed until you call one of its methods"]
pub struct LockValue {
    target: Result<(Locker, Key), LockError>,
    /// The options of the job that uses this value. If `None`, the locker's options apply.
    options: Option<Arc<Options>>,
    part: Part,
}

impl Locker {
    /// Returns the value stored with `key`: a short text that every process can read and change.
    pub fn value(&self, key: impl IntoKey) -> LockValue {
        LockValue::new(self, key)
    }
}

impl LockValue {
    pub(crate) fn new(locker: &Locker, key: impl IntoKey) -> Self {
        let key = key.into_key_in(locker.prefix()).map_err(LockError::from);
        LockValue { target: key.map(|key| (locker.clone(), key)), options: None, part: Part::default() }
    }

    /// The value of a key that already has the prefix of the locker.
    pub(crate) fn at(locker: &Locker, key: Key) -> Self {
        LockValue { target: Ok((locker.clone(), key)), options: None, part: Part::default() }
    }

    /// Makes calls on this value wait for admission like an acquisition with these options.
    pub(crate) fn waiting_as(self, options: &Arc<Options>, part: Part) -> Self {
        LockValue { options: Some(options.clone()), part, ..self }
    }

    pub(crate) fn locker(&self) -> Result<&Locker, LockError> {
        self.target.as_ref().map(|(locker, _)| locker).map_err(Clone::clone)
    }

    fn at_store(&self) -> Result<(&Arc<Driver>, Key, QueryOptions), LockError> {
        let (locker, key) = self.target.as_ref().map_err(Clone::clone)?;
        let driver = locker.driver();
        driver.check_values()?;
        let options = self.options.as_ref().unwrap_or(locker.options());
        let zero = Mono::from_nanos(0);
        let ttl = options.ttl;
        let (priority, queues_for) = match self.part.is_begun || current().is_some() {
            true => (Priority::Begun, Duration::MAX),
            false => (Priority::New, options.end_of_queueing(zero).since(zero)),
        };
        let timer = CallTimer::new(priority, TimeLimit::value(ttl.length())).with_ttl(ttl);
        Ok((
            driver,
            key.clone(),
            QueryOptions { queues_for, timer, is_of_holder: is_under_lock(driver), is_optional: false },
        ))
    }

    /// Returns the value, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// [`LockError::Unsupported`] if the backend keeps no values. [`LockError::Backend`], [`LockError::InvalidKey`],
    /// [`LockError::ShutDown`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn get(&self) -> Result<Option<String>, LockError> {
        let (driver, key, asking) = self.at_store()?;
        driver
            .ask_as(asking, |store| async move { store.extensions().values.ok_or_else(gone)?.value(&key).await })
            .await
    }

    /// Sets the value. The store keeps it for `keep`: 50 ms to 24 h, or [`Ttl::Never`].
    ///
    /// # Errors
    ///
    /// As [`set_if`](LockValue::set_if).
    ///
    /// # Cancel safety
    ///
    /// As [`set_if`](LockValue::set_if).
    pub async fn set(&self, value: impl Into<String> + Send, keep: impl Into<Ttl> + Send) -> Result<(), LockError> {
        self.set_if(When::Always, value, keep).await.map(drop)
    }

    /// Sets the value if it meets the condition `when`, in one atomic step. Returns whether the value was set.
    ///
    /// # Errors
    ///
    /// As [`get`](LockValue::get). If the reply of the store is lost, the value may have been changed or not.
    ///
    /// [`LockError::InvalidOption`] for a value of more than 4096 bytes, a number beyond the limits of [`When`], or a
    /// `keep` that is out of range.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the value may have been changed or not.
    pub async fn set_if(
        &self,
        when: When,
        value: impl Into<String> + Send,
        keep: impl Into<Ttl> + Send,
    ) -> Result<bool, LockError> {
        let value = value.into();
        let keep = keep.into();
        check_keep(keep)?;
        check_value(&value)?;
        self.change(ValueChange::new(when, Some((value, keep)))).await
    }

    /// Like [`set_if`](LockValue::set_if) with [`Ttl::Never`], but the store writes even an unchanged value.
    pub(crate) async fn write_if(&self, when: When, value: String) -> Result<bool, LockError> {
        check_value(&value)?;
        self.change(ValueChange { when, to: Some((value, Ttl::Never)), must_write: true }).await
    }

    /// Deletes the value if it meets the condition `when`, in one atomic step. Returns whether a value was deleted.
    ///
    /// # Errors
    ///
    /// As [`set_if`](LockValue::set_if).
    ///
    /// # Cancel safety
    ///
    /// As [`set_if`](LockValue::set_if).
    pub async fn delete_if(&self, when: When) -> Result<bool, LockError> {
        self.change(ValueChange::new(when, None)).await
    }

    async fn change(&self, change: ValueChange) -> Result<bool, LockError> {
        change.when.check()?;
        let (driver, key, asking) = self.at_store()?;
        driver
            .ask_as(
                asking,
                |store| async move { store.extensions().values.ok_or_else(gone)?.change(&key, &change).await },
            )
            .await
    }
}

impl fmt::Debug for LockValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockValue").field("target", &self.target).finish_non_exhaustive()
    }
}
