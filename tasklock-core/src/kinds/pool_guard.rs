//! [`PoolGuard`]: a held member of a pool.

use std::{fmt, ops::Deref};

use crate::{
    error::lock_error::LockError,
    locker::{guard::Guard, held::Held},
    model::ending::ReleaseOutcome,
};

/// The guard of a pool member. Dropping it releases the member. It derefs to [`Guard`].
#[must_use = "dropping the guard releases the member"]
pub struct PoolGuard(pub(super) Guard);

impl PoolGuard {
    /// Returns the name of the member.
    #[must_use]
    pub fn member(&self) -> &str {
        self.0.lease().member().unwrap_or_default()
    }

    /// Releases the member, and waits until the store has done so: see [`Guard::release`].
    ///
    /// # Errors
    ///
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    ///
    /// As [`Guard::release`].
    pub async fn release(self) -> Result<ReleaseOutcome, LockError> {
        self.0.release().await
    }

    /// Converts this guard to a [`Guard`]. Its lease still names the [member](crate::Lease::member).
    pub fn into_guard(self) -> Guard {
        self.0
    }
}

impl From<PoolGuard> for Held<'_> {
    fn from(guard: PoolGuard) -> Self {
        Held::One(guard.0)
    }
}

impl Deref for PoolGuard {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.0
    }
}

impl fmt::Debug for PoolGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PoolGuard").field("member", &self.member()).field("guard", &self.0).finish()
    }
}
