//! A table split by key, so that threads with different keys rarely meet.

use std::sync::{Mutex, MutexGuard};

use hashbrown::HashTable;

use crate::{key::name::Key, mutex::lock};

/// Independent parts, each behind its own lock and in its own cache lines.
#[derive(Debug)]
pub(crate) struct Stripes<T>(Box<[Padded<Mutex<T>>]>);

/// In cache lines of its own.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Padded<T>(pub(crate) T);

const STRIPES: usize = 64;

impl<T> Stripes<T> {
    pub(crate) fn new(make: impl Fn() -> T) -> Self {
        Stripes((0..STRIPES).map(|_| Padded(Mutex::new(make()))).collect())
    }

    /// The part that `key` belongs to.
    pub(crate) fn of(&self, key: &Key) -> MutexGuard<'_, T> {
        // Not the bits by which the tables find their place, nor those they compare.
        self.at((key.hash64() >> 48) as usize)
    }

    /// The same, with its number.
    pub(crate) fn numbered(&self, key: &Key) -> (usize, MutexGuard<'_, T>) {
        let number = (key.hash64() >> 48) as usize % STRIPES;
        (number, self.at(number))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The part of this number.
    pub(crate) fn at(&self, number: usize) -> MutexGuard<'_, T> {
        lock(&self.0[number % STRIPES].0)
    }

    /// One part after the other.
    pub(crate) fn iter(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|stripe| lock(&stripe.0))
    }
}

/// Shrinks a table that is nearly empty.
pub(crate) fn give_back_room<T>(table: &mut HashTable<T>, hash: impl Fn(&T) -> u64) {
    const ROOM_KEPT: usize = 256;
    if table.capacity() > ROOM_KEPT && table.len() < table.capacity() / 8 {
        table.shrink_to(ROOM_KEPT / 2, hash);
    }
}
