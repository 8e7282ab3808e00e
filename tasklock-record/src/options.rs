//! [`RecordOptions`]: what users can set on every store of this backend.

use std::time::Duration;

use tasklock_connect::Address;
use tasklock_core::errors::InvalidUrl;

/// The options of a [`RecordLock`](crate::RecordLock).
///
/// | parameter of an address | default | method |
/// |---|---|---|
/// | `clock_margin` | `5s` | [`clock_margin`](RecordOptions::clock_margin) |
/// | `queue` | `on` | [`queue`](RecordOptions::queue) |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordOptions {
    pub(crate) clock_margin: Duration,
    pub(crate) queue: bool,
}

impl Default for RecordOptions {
    fn default() -> Self {
        RecordOptions { clock_margin: Duration::from_secs(5), queue: true }
    }
}

impl RecordOptions {
    /// Returns the defaults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes the options out of an address.
    ///
    /// # Errors
    ///
    /// [`InvalidUrl`] if a value is invalid.
    #[doc(hidden)]
    pub fn from_address(address: &mut Address) -> Result<Self, InvalidUrl> {
        let defaults = Self::default();
        let clock_margin = address.take_duration("clock_margin")?.unwrap_or(defaults.clock_margin);
        let queue = match address.take("queue").as_deref() {
            None | Some("on") => true,
            Some("off") => false,
            Some(_) => return Err(address.wrong("`queue`: write `on` or `off`")),
        };
        Ok(RecordOptions { clock_margin, queue })
    }

    /// Sets how long after a lease's expiry, by the store's clock, a process may replace the lease without first
    /// observing its holder.
    ///
    /// The margin must exceed the difference between the clocks of the store's servers and proxies, and any jump of
    /// these clocks. Otherwise two processes can hold a lock. A process that has observed the holder for a whole ttl
    /// needs no margin.
    #[must_use]
    pub fn clock_margin(mut self, margin: Duration) -> Self {
        self.clock_margin = margin;
        self
    }

    /// Sets whether waiters enter the wait queue. Without it, they only read, and get the lock in any order. Switch it
    /// off for stores that limit the writes to one record.
    #[must_use]
    pub fn queue(mut self, queue: bool) -> Self {
        self.queue = queue;
        self
    }
}
