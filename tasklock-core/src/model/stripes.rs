//! A table split by key, so that threads with different keys rarely contend for a mutex.

use std::sync::{Mutex, MutexGuard};

use hashbrown::HashTable;

use crate::{model::key::name::Key, runtime::mutex::lock};

/// A fixed number of independent tables (stripes), each behind its own mutex and in its own cache lines.
#[derive(Debug)]
pub(crate) struct Stripes<T>(Box<[Padded<Mutex<T>>]>);

/// Aligns a value to its own cache lines, to avoid false sharing.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Padded<T>(pub(crate) T);

const STRIPES: usize = 64;

impl<T> Stripes<T> {
    pub(crate) fn new(make: impl Fn() -> T) -> Self {
        Stripes((0..STRIPES).map(|_| Padded(Mutex::new(make()))).collect())
    }

    /// Locks the stripe that `key` belongs to.
    pub(crate) fn of(&self, key: &Key) -> MutexGuard<'_, T> {
        // Use bits of the hash that the hash tables need neither for the bucket (the lowest) nor for its tag (the
        // highest).
        self.at((key.hash64() >> 48) as usize)
    }

    /// Locks the stripe that `key` belongs to, and also returns its index.
    pub(crate) fn numbered(&self, key: &Key) -> (usize, MutexGuard<'_, T>) {
        let number = (key.hash64() >> 48) as usize % STRIPES;
        (number, self.at(number))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Locks the stripe with this index, modulo the number of stripes.
    pub(crate) fn at(&self, number: usize) -> MutexGuard<'_, T> {
        lock(&self.0[number % STRIPES].0)
    }

    /// Locks each stripe in turn.
    pub(crate) fn iter(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|stripe| lock(&stripe.0))
    }
}

/// Shrinks a table that is nearly empty.
pub(crate) fn shrink_if_sparse<T>(table: &mut HashTable<T>, hash: impl Fn(&T) -> u64) {
    const ROOM_KEPT: usize = 256;
    if table.capacity() > ROOM_KEPT && table.len() < table.capacity() / 8 {
        table.shrink_to(ROOM_KEPT / 2, hash);
    }
}
