//! [`LockScan`]: a list of locks, page by page.

use std::collections::HashSet;

use super::locker::Locker;
use crate::{
    backend::erased::gone,
    error::lock_error::{LockError, missing},
    model::{
        holder::LockState,
        key::name::{IntoKey as _, Key},
    },
};

/// The held locks of a store, page by page. Made by [`Locker::list`].
///
/// A lock that is held during the whole scan appears at least once. A lock that is acquired or released meanwhile may
/// appear or not.
#[derive(Clone, Debug)]
pub struct LockScan {
    locker: Locker,
    begins_with: String,
    /// The cursor of the next page: `Some(None)` for the first page, and `None` after the last page.
    next: Option<Option<String>>,
}

impl Locker {
    /// Lists the held locks whose key begins with this text. An empty text lists all locks with the prefix of this
    /// locker.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let _guard = lock.acquire("job=7").await?;
    /// let mut locks = lock.list("job=");
    /// while let Some(page) = locks.next().await? {
    ///     for (key, state) in page {
    ///         println!("{key}: {}", state.holder.map_or("free".to_owned(), |holder| holder.to_string()));
    /// #       assert_eq!(key.name(), "job=7");
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn list(&self, begins_with: impl Into<String>) -> LockScan {
        LockScan { locker: self.clone(), begins_with: begins_with.into(), next: Some(None) }
    }
}

impl LockScan {
    /// Returns the next page, or `None` after the last one. A page can be empty.
    ///
    /// # Errors
    ///
    /// [`LockError::Unsupported`] if the backend cannot list its locks. [`LockError::Backend`] if the store fails. The
    /// next call then repeats this page.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the next call returns this page.
    pub async fn next(&mut self) -> Result<Option<Vec<(Key, LockState)>>, LockError> {
        let Some(from) = self.next.clone() else { return Ok(None) };
        let locker = &self.locker;
        if locker.driver().backend().extensions().list.is_none() {
            return Err(locker.driver().unsupported(missing::LIST));
        }
        let begins_with = format!("{}{}", locker.prefix().as_str(), self.begins_with);
        let page = locker.driver().ask(|store| async move {
            store.extensions().list.ok_or_else(gone)?.scan(&begins_with, from.as_deref()).await
        });
        let page = page.await?;
        let mut seen = HashSet::new();
        let mut keys = Vec::new();
        for text in page.keys {
            // Skip invalid keys, which another program may have written.
            let key = text.strip_prefix(locker.prefix().as_str()).map(|name| name.into_key_in(locker.prefix()));
            keys.extend(key.and_then(Result::ok).filter(|key| seen.insert(key.clone())));
        }
        let states = if keys.is_empty() { Vec::new() } else { self.locker.inspect_all(keys).await? };
        self.next = page.next.map(Some);
        Ok(Some(states.into_iter().filter(|(_, state)| !state.is_free()).collect()))
    }
}
