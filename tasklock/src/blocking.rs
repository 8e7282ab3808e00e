//! Locks for synchronous code.
//!
//! Start with [`connect`]. The calls block their thread. On a thread that runs tokio tasks, they fail with
//! [`LockError::BlockingInAsync`]. The module [`tasklock_core::blocking`] describes two mistakes that tasklock cannot
//! detect.

use tasklock_core::LockError;
#[doc(inline)]
pub use tasklock_core::blocking::*;

/// Connects to the store with this address: see [`tasklock::connect`](crate::connect()).
///
/// The locker has a background thread, which renews its locks. The thread ends with the last clone of the locker and
/// the last guard.
///
/// # Errors
///
/// As [`tasklock::connect`](crate::connect()). [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
///
/// # Examples
///
/// ```
/// # fn main() -> Result<(), tasklock::LockError> {
/// let lock = tasklock::blocking::connect("memory:")?;
/// let n = lock.synchronized("team=acme", || 1 + 1)?;
/// assert_eq!(n, 2);
/// # Ok(()) }
/// ```
pub fn connect(url: impl AsRef<str>) -> Result<Locker, LockError> {
    Locker::start(crate::connect(url))
}
