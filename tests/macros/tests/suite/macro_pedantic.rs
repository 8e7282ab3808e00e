//! The expansion triggers no lint, even in a crate with strict lint settings.

#![deny(warnings, clippy::pedantic, clippy::nursery)]
#![deny(unused_qualifications, unused_lifetimes, single_use_lifetimes, let_underscore_drop)]
#![allow(unreachable_pub)] // Public, so that the lints for public items apply.

use std::assert_matches;

use tasklock::{LockError, Locker, MemoryLock, synchronized};

use strict::{Doc, Job, Kind, Service};

/// With `forbid`, the expansion cannot allow any of these lints.
pub mod strict {
    #![forbid(warnings, clippy::pedantic, clippy::nursery, clippy::unwrap_used, clippy::panic, clippy::unreachable)]

    use std::fmt::Display;
    use std::time::Duration;

    use tasklock::{LockError, LockKey, Locker, synchronized};

    /// A value that names a lock.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, LockKey)]
    pub enum Kind {
        /// An invoice.
        Invoice,
        /// A receipt.
        Receipt,
    }

    /// A struct that names a lock.
    #[derive(Clone, Debug, PartialEq, Eq, LockKey)]
    pub struct Doc<T: Display> {
        /// Part of the key.
        #[lock_key]
        pub kind: Kind,
        /// Part of the key.
        #[lock_key]
        pub job: T,
        /// Not part of the key.
        pub body: String,
    }

    /// A service with its own locker.
    #[derive(Clone, Debug)]
    pub struct Service {
        /// The locker.
        pub locker: Locker,
        /// The number of runs.
        pub runs: u32,
    }

    impl Service {
        /// Has no return type, so the macro adds a `Result`.
        #[synchronized("kind", "{doc.job}", lock = self.locker, ttl = Duration::from_secs(5), guard = lease)]
        pub async fn method(&mut self, kind: Kind, doc: &Doc<u8>) {
            self.runs += u32::from(lease.is_held());
            tokio::task::yield_now().await;
        }

        /// Returns the number of runs.
        ///
        /// # Errors
        ///
        /// If the lock cannot be acquired.
        #[synchronized("step", lock = self.locker, scope = module, release = background)]
        pub async fn count(&self, step: u32) -> Result<u32, LockError> {
            Ok(self.runs)
        }

        /// Returns `None` if the lock is held.
        #[synchronized("kind", lock = self.locker, skip_if_locked, on_error = |_| None)]
        pub async fn skipping(&self, kind: Kind) -> Option<u32> {
            Some(self.runs)
        }

        /// Panics if the lock cannot be acquired.
        #[synchronized(key = format!("{kind:?}"), lock = self.locker, on_error = panic)]
        pub async fn insisting(self, kind: Kind) -> u32 {
            self.runs
        }

        /// A blocking function.
        #[synchronized("kind", lock = self.locker, blocking, try_only, scope = function)]
        pub fn blocking(&self, kind: Kind) {
            drop(self.clone());
        }
    }

    /// Parses.
    ///
    /// # Errors
    ///
    /// If the lock cannot be acquired.
    #[synchronized("text")]
    pub async fn parse<'a, T>(
        text: &'a str,
        fallback: T,
    ) -> Result<(&'a str, T), Box<dyn std::error::Error + Send + Sync>>
    where
        T: Send + Sync + std::str::FromStr,
        T::Err: std::error::Error + Send + Sync + 'static,
    {
        if text.is_empty() {
            return Ok((text, fallback));
        }
        let number = text.parse::<T>()?;
        Ok((text, number))
    }

    /// Returns `()`.
    ///
    /// # Errors
    ///
    /// If the lock cannot be acquired.
    #[synchronized("job")]
    pub async fn unit(job: u8) -> Result<(), LockError> {
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Has its braces on one line.
    ///
    /// # Errors
    ///
    /// If the lock cannot be acquired.
    #[synchronized("job")]
    #[rustfmt::skip]
    pub async fn short(job: u8) -> Result<u8, LockError> { Ok(1) }

    /// Contains an item.
    ///
    /// # Errors
    ///
    /// If the lock cannot be acquired.
    #[synchronized("job")]
    pub async fn items(job: u8) -> Result<u8, LockError> {
        const STEP: u8 = 1;
        Ok(job + STEP)
    }

    /// Does nothing.
    #[synchronized("job")]
    pub async fn empty(job: u8) {}

    /// Takes and returns `impl Trait`.
    ///
    /// # Errors
    ///
    /// If the lock cannot be acquired.
    #[synchronized("job")]
    pub async fn anonymous(
        job: u8,
        items: impl IntoIterator<Item = u8> + Send,
    ) -> Result<impl Iterator<Item = u8>, LockError> {
        Ok(items.into_iter().map(|item| item + 1).collect::<Vec<_>>().into_iter())
    }

    /// An extractor.
    #[derive(Debug)]
    pub struct State<T>(pub T);

    /// The key is also the name of a value that cannot be a key.
    #[synchronized(key = "catalog", on_error = |_| 0)]
    pub async fn in_a_pattern(State(catalog): State<Vec<u8>>, #[cfg(any())] other: u8) -> usize {
        catalog.len()
    }

    /// The key is also the name of a parameter that is turned off.
    #[synchronized(key = "catalog", on_error = |_| 0)]
    pub async fn turned_off(#[cfg(any())] catalog: &str) -> usize {
        1
    }

    /// The check of the key must not precede the item.
    #[synchronized(key = "catalog", on_error = |_| 0)]
    pub fn item_first(catalog: Vec<u8>) -> impl Future<Output = usize> {
        const HEADER: usize = 1;
        async move { catalog.len() + HEADER }
    }

    /// A job.
    pub trait Job {
        /// Runs it.
        fn run(&self, job: u8) -> impl Future<Output = Result<u8, LockError>> + Send;
    }

    impl Job for Service {
        #[synchronized("job", lock = self.locker)]
        async fn run(&self, job: u8) -> Result<u8, LockError> {
            Ok(job)
        }
    }
}

#[async_trait::async_trait]
trait Boxed {
    async fn boxed(&self, job: u8) -> Result<u8, LockError>;
}

#[async_trait::async_trait]
impl Boxed for Service {
    #[synchronized("job", lock = self.locker)]
    async fn boxed(&self, job: u8) -> Result<u8, LockError> {
        Ok(1)
    }
}

#[tokio::test]
async fn all_functions_run() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let locker = Locker::new(MemoryLock::new())?;
    let mut service = Service { locker: locker.clone(), runs: 0 };
    let doc = Doc { kind: Kind::Invoice, job: 1, body: String::new() };
    service.method(Kind::Invoice, &doc).await?;
    assert_eq!(service.count(1).await?, 1);
    assert_eq!(service.skipping(Kind::Receipt).await, Some(1));
    assert_eq!(service.run(1).await?, 1);
    assert_eq!(service.boxed(1).await?, 1);
    // On a thread that runs tasks, blocking is refused.
    assert_matches!(service.blocking(Kind::Receipt), Err(LockError::BlockingInAsync { .. }));
    assert_eq!(service.insisting(Kind::Invoice).await, 1);
    tasklock::scope(locker, async {
        assert_eq!(strict::parse("5", 0_u8).await?.1, 5);
        assert_eq!(strict::parse("", 0_u8).await?.1, 0);
        assert_eq!(strict::in_a_pattern(strict::State(vec![7])).await, 1);
        assert_eq!(strict::turned_off().await, 1);
        assert_eq!(strict::item_first(vec![7]).await, 2);
        strict::unit(1).await?;
        strict::empty(1).await?;
        assert_eq!(strict::items(1).await?, 2);
        assert_eq!(strict::short(1).await?, 1);
        assert_eq!(strict::anonymous(1, [1, 2]).await?.sum::<u8>(), 5);
        Ok(())
    })
    .await
}
