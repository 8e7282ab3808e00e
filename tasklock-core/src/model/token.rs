//! [`FencingToken`], and [`Fence`], which rejects old tokens.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

/// A number that rises with every grant of a key. With it, your database can reject the writes of former holders.
///
/// A process may pause for longer than its lease, and then write concurrently with the next holder. No lock can prevent
/// that. Send the token with every write, and let the database reject a token that is lower than the highest one so
/// far: see [`Fence`].
///
/// Holders that share a lock, such as readers, get their tokens in any order. Each has a higher token than all earlier
/// exclusive holders, and a lower one than all later exclusive holders.
///
/// How reliably tokens rise depends on the store: see [`Fencing`](crate::Fencing).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FencingToken(u64);

impl FencingToken {
    /// The token of every lock on a store without fencing. A [`Fence`] always rejects it.
    pub const NONE: FencingToken = FencingToken(0);

    /// Converts a number to a token.
    #[must_use]
    pub const fn new(value: u64) -> Self {
        FencingToken(value)
    }

    /// Returns the number to send to the database.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<FencingToken> for u64 {
    fn from(token: FencingToken) -> u64 {
        token.0
    }
}

/// The token of a write is lower than an earlier one. The writer has lost its lock, and must discard its work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("fencing token {offered} refused: {seen} has already been seen, so the lock has changed hands")]
pub struct StaleToken {
    /// The token of the write.
    pub offered: FencingToken,
    /// The highest token so far.
    pub seen: FencingToken,
}

/// Rejects writes with old fencing tokens, for data in memory and for tests. Use one `Fence` for each protected record.
///
/// In a database, use a column and a condition instead: `UPDATE … SET fence = $token WHERE fence <= $token`.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{Fence, FencingToken};
///
/// let fence = Fence::new();
/// fence.admit(FencingToken::new(7))?;
/// fence.admit(FencingToken::new(7))?; // the same holder writes again
/// fence.admit(FencingToken::new(9))?; // the next holder
/// assert!(fence.admit(FencingToken::new(7)).is_err()); // the first one wakes up late
/// # Ok::<(), tasklock::errors::StaleToken>(())
/// ```
#[derive(Debug, Default)]
pub struct Fence(AtomicU64);

impl Fence {
    /// Creates a fence that accepts any first token.
    #[must_use]
    pub const fn new() -> Self {
        Fence(AtomicU64::new(0))
    }

    /// Accepts a write with this token, unless there was a higher one.
    ///
    /// Call `admit` and write under one mutex. Otherwise the writer may pause between the two, and overwrite the data
    /// of the next holder.
    ///
    /// # Errors
    ///
    /// [`StaleToken`] if there was a higher token, or if `token` is [`FencingToken::NONE`].
    pub fn admit(&self, token: FencingToken) -> Result<(), StaleToken> {
        let seen = self.0.fetch_max(token.0, Ordering::SeqCst);
        if token.0 < seen || token == FencingToken::NONE {
            return Err(StaleToken { offered: token, seen: FencingToken(seen) });
        }
        Ok(())
    }

    /// Returns the highest token so far, or [`FencingToken::NONE`] before the first write.
    #[must_use]
    pub fn seen(&self) -> FencingToken {
        FencingToken(self.0.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_without_fencing_is_refused() {
        assert!(Fence::new().admit(FencingToken::NONE).is_err());
    }
}
