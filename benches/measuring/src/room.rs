//! Checks which holders overlap.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of permits.
pub const PERMITS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    Read,
    Write,
    Permit,
}

impl Way {
    /// Returns the capacity of a room, and the part of it that one holder of this kind takes.
    fn room(self) -> (usize, usize) {
        match self {
            Way::Read => (1 << 32, 1),
            Way::Write => (1 << 32, 1 << 32),
            Way::Permit => (PERMITS, 1),
        }
    }
}

/// Counts the current holders, and the grants that should not have happened.
#[derive(Debug, Default)]
pub struct Room {
    taken: AtomicUsize,
    broken: AtomicUsize,
}

impl Room {
    pub fn enter(&self, way: Way) {
        let (room, share) = way.room();
        if self.taken.fetch_add(share, Ordering::SeqCst) + share > room {
            self.broken.fetch_add(1, Ordering::SeqCst);
        }
    }

    pub fn leave(&self, way: Way) {
        self.taken.fetch_sub(way.room().1, Ordering::SeqCst);
    }

    pub fn broken(&self) -> usize {
        self.broken.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_room_reports_holders_that_must_not_overlap() {
        let room = Room::default();
        room.enter(Way::Read);
        room.enter(Way::Read);
        assert_eq!(room.broken(), 0);
        room.enter(Way::Write);
        assert_eq!(room.broken(), 1);
        room.leave(Way::Write);
        room.enter(Way::Read);
        assert_eq!(room.broken(), 1);

        let room = Room::default();
        for n in 0..=PERMITS {
            assert_eq!(room.broken(), 0, "{n}");
            room.enter(Way::Permit);
        }
        assert_eq!(room.broken(), 1);
    }
}
