//! [`Checkup`], the extension that finds bad settings of the store.

use std::time::Duration;

use tokio::time::timeout;

use super::request::{BoxFuture, StepResult};
use crate::model::key::name::Key;

/// Finds settings of the store that endanger locks. Users call [`Locker::findings`](crate::Locker::findings).
pub trait Checkup: Send + Sync {
    /// Returns what to change, and the checks that the store did not permit. If the store does not show a setting, the
    /// backend leaves it out.
    fn findings(&self) -> BoxFuture<'_, StepResult<Findings>>;

    /// Returns the number of servers across which keys are sharded. A `Race` uses it to choose keys on every server.
    #[doc(hidden)]
    fn server_count(&self) -> usize {
        1
    }

    /// Returns a number that identifies the server that stores this key.
    #[doc(hidden)]
    fn server_of(&self, _key: &Key) -> usize {
        0
    }
}

/// A setting of the store that endangers locks.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Advice {
    /// The present setting, such as `maxmemory-policy allkeys-lru`.
    pub found: String,
    /// What to change, and why.
    pub change: String,
}

impl Advice {
    /// Creates the advice.
    #[must_use]
    pub fn new(found: impl Into<String>, change: impl Into<String>) -> Self {
        Advice { found: found.into(), change: change.into() }
    }
}

/// A check that the store did not permit. The setting may be good or bad.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Unchecked {
    /// The subject of the check, such as `the lifecycle rules of the bucket`.
    pub subject: String,
    /// What the check needs, such as `the right s3:GetLifecycleConfiguration`.
    pub needs: String,
}

/// The result of all checks of a store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Findings {
    /// The settings to change.
    pub advice: Vec<Advice>,
    /// The checks without a result.
    pub unchecked: Vec<Unchecked>,
    /// What an operator should know, although nothing has to change.
    pub remarks: Vec<String>,
}

impl Findings {
    /// Adds a setting to change.
    pub fn advise(&mut self, found: impl Into<String>, change: impl Into<String>) {
        self.advice.push(Advice::new(found, change));
    }

    /// Adds a check without a result.
    pub fn skip(&mut self, subject: impl Into<String>, needs: impl Into<String>) {
        self.unchecked.push(Unchecked { subject: subject.into(), needs: needs.into() });
    }

    /// Runs `check`, which detects an address that leads to several servers. Run it concurrently with the other checks.
    ///
    /// A failure is reported as unchecked. The check has its own timeout, so unresponsive hosts cannot use up the time
    /// limit of all checks.
    #[doc(hidden)]
    pub async fn of_the_address(check: impl Future<Output = StepResult<Option<Advice>>>) -> Self {
        const SUBJECT: &str = "whether the address leads to one server";
        const LIMIT: Duration = Duration::from_secs(5);
        let mut findings = Findings::default();
        match timeout(LIMIT, check).await {
            Ok(Ok(advice)) => findings.advice.extend(advice),
            Ok(Err(error)) => findings.skip(SUBJECT, format!("one more connection ({error})")),
            Err(_) => findings.skip(SUBJECT, format!("servers that accept its connections within {LIMIT:?}")),
        }
        findings
    }

    /// Adds the findings of further checks.
    pub fn append(&mut self, other: Findings) {
        self.advice.extend(other.advice);
        self.unchecked.extend(other.unchecked);
        self.remarks.extend(other.remarks);
    }
}

impl From<Vec<Advice>> for Findings {
    fn from(advice: Vec<Advice>) -> Self {
        Findings { advice, ..Findings::default() }
    }
}
