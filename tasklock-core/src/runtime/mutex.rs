//! Mutexes that stay usable after a panic. All crates of this project lock theirs with [`lock`].

use std::sync::{LockResult, Mutex, MutexGuard, PoisonError};

/// Locks a mutex, even if it is poisoned: a panic in one task must not stop the renewals and releases of all others.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    unpoisoned(mutex.lock())
}

/// Returns the guard of a mutex or a read-write lock, ignoring poisoning. A critical section must therefore leave its
/// data consistent if it panics.
pub(crate) fn unpoisoned<G>(guard: LockResult<G>) -> G {
    guard.unwrap_or_else(PoisonError::into_inner)
}
