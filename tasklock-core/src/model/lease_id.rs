//! The identity of one acquisition.

use std::{
    cell::Cell,
    fmt,
    hash::{BuildHasher, RandomState},
};

/// Identifies one acquisition at the store: 128 bits that are never used twice. It is not a secret.
///
/// Core chooses the lease ID before it sends the first request. The store keeps it with the lease, or with the waiter.
/// A renewal or release takes effect only for this lease ID. So core can safely repeat these calls if the reply is
/// lost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(Rust, packed(8))] // An alignment of 16 bytes would fill the structs around it with padding.
pub struct LeaseId(u128);

const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

thread_local! {
    /// Each thread starts at a random number and counts up.
    static NEXT: Cell<u128> = Cell::new(random());
}

impl LeaseId {
    /// Returns a new lease ID, from the system's random generator.
    ///
    /// Each call reads new random bytes, because a fork or a restored snapshot would duplicate any buffer or counter.
    #[must_use]
    pub fn fresh() -> Self {
        #[cfg(feature = "testing")]
        if crate::runtime::replay::start().is_some() {
            return Self::counted();
        }
        LeaseId(random())
    }

    /// Returns a new ID from a thread-local counter, without a system call. The ID must not leave this process, because
    /// a fork or a snapshot of the process generates the same IDs.
    pub(crate) fn counted() -> Self {
        let next = NEXT.try_with(|next| {
            let n = next.get();
            next.set(n.wrapping_add(1));
            n
        });
        // A thread that is ending has no thread-locals.
        LeaseId(next.unwrap_or_else(|_| random()))
    }

    /// Converts a number that was read from the store.
    #[must_use]
    pub const fn from_u128(value: u128) -> Self {
        LeaseId(value)
    }

    /// Returns the number to write to the store.
    #[must_use]
    pub const fn as_u128(self) -> u128 {
        self.0
    }

    /// Returns a number from 0 to 1023 that depends only on the lease ID. It replaces a random generator for jitter.
    #[cfg(feature = "testing")]
    pub(crate) fn jitter(self) -> u64 {
        self.mixed() >> 54
    }

    /// Returns an index into a list of this length. The indices of consecutive lease IDs spread over the whole list.
    pub(crate) fn index_below(self, length: usize) -> usize {
        ((u128::from(self.mixed()) * length as u128) >> 64) as usize
    }

    /// Returns a hash whose high bits are evenly distributed.
    fn mixed(self) -> u64 {
        (self.0 as u64 ^ (self.0 >> 64) as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }
}

/// Makes the lease IDs, the retry pauses and the paused clock of this thread reproducible. Only for a test that does
/// not share its store. Call this first in the test's runtime.
#[cfg(feature = "testing")]
pub fn seed_this_thread(seed: u64) {
    NEXT.set(u128::from(seed) << 64);
    crate::runtime::replay::begin();
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Backends write lease IDs into each request, and `{:032x}` takes several times as long.
        let mut text = [0; 32];
        for (digits, byte) in text.as_chunks_mut::<2>().0.iter_mut().zip(self.as_u128().to_be_bytes()) {
            digits[0] = HEX_DIGITS[usize::from(byte >> 4)];
            digits[1] = HEX_DIGITS[usize::from(byte & 0xf)];
        }
        f.write_str(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn random() -> u128 {
    let mut bytes = [0; 16];
    match getrandom::fill(&mut bytes) {
        Ok(()) => u128::from_le_bytes(bytes),
        // The system has no random source. The hash keys of the standard library are random, too.
        Err(_) => {
            let half =
                |salt: u64| u128::from(RandomState::new().hash_one((salt, crate::runtime::clock::wall_micros())));
            half(1) << 64 | half(2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ids_differ_between_calls_and_threads() {
        let here: Vec<_> = (0..100).map(|_| LeaseId::fresh()).collect();
        let there = std::thread::spawn(|| (0..100).map(|_| LeaseId::fresh()).collect::<Vec<_>>()).join().unwrap();
        let all: std::collections::HashSet<_> = here.into_iter().chain(there).collect();
        assert_eq!(all.len(), 200);
        assert_eq!(LeaseId::from_u128(255).to_string(), "000000000000000000000000000000ff");
        assert!(all.iter().all(|id| id.to_string() == format!("{:032x}", id.as_u128())));
    }
}
