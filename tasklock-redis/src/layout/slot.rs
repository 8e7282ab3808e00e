//! The slots of a cluster.

use std::{fmt, sync::LazyLock};

pub(crate) const COUNT: usize = 16_384;

/// One of the 16,384 parts into which a cluster divides its keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Slot(u16);

impl Slot {
    /// Returns the slot of all keys with this text in braces.
    pub(crate) fn of_tag(tag: &str) -> Self {
        Slot(crc16(tag.bytes()) % 16_384)
    }

    /// Parses the number of a slot.
    pub(crate) fn parse(number: &str) -> Option<Self> {
        number.parse().ok().and_then(Slot::at)
    }

    /// Returns the slot with this number.
    pub(crate) fn at(number: usize) -> Option<Self> {
        u16::try_from(number).ok().filter(|_| number < COUNT).map(Slot)
    }

    pub(crate) fn number(self) -> usize {
        self.0.into()
    }

    /// Returns a hash tag for this slot: the smallest number whose text hashes to it. The result must never change,
    /// because clients find each other's channels by it.
    pub(crate) fn tag(self) -> u32 {
        TAGS[usize::from(self.0)]
    }

    /// Returns the smallest zero-padded six-digit number that hashes to this slot when appended to `prefix`. The result
    /// must never change, because it is part of a stored key.
    pub(crate) fn suffix_for_prefix(self, prefix: &str) -> u32 {
        // The checksum is linear: a prefix changes it by a fixed value, whatever digits follow.
        let changed = crc16(prefix.bytes().chain(*b"000000")) ^ crc16(*b"000000");
        SIX_DIGITS[usize::from(self.0 ^ (changed % 16_384))]
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

static TAGS: LazyLock<Box<[u32]>> = LazyLock::new(|| numbers(1));
static SIX_DIGITS: LazyLock<Box<[u32]>> = LazyLock::new(|| numbers(6));

/// Returns, for each slot, the smallest number with at least this many digits that belongs to the slot.
fn numbers(digits: usize) -> Box<[u32]> {
    let mut tags = vec![None; COUNT];
    let mut left = COUNT;
    for number in 0_u32.. {
        let Slot(slot) = Slot::of_tag(&format!("{number:0digits$}"));
        let tag = &mut tags[usize::from(slot)];
        if tag.is_none() {
            *tag = Some(number);
            left -= 1;
            if left == 0 {
                break;
            }
        }
    }
    tags.into_iter().flatten().collect()
}

/// CRC-16/XMODEM. Redis Cluster derives the slot of a key from it.
fn crc16(bytes: impl IntoIterator<Item = u8>) -> u16 {
    const TABLE: [u16; 256] = {
        let mut table = [0; 256];
        let mut i = 0;
        while i < 256 {
            let mut crc = (i as u16) << 8;
            let mut bit = 0;
            while bit < 8 {
                crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
                bit += 1;
            }
            table[i] = crc;
            i += 1;
        }
        table
    };
    bytes.into_iter().fold(0, |crc, byte| (crc << 8) ^ TABLE[usize::from((crc >> 8) as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected slots are those of `CLUSTER KEYSLOT`.
    #[test]
    fn slots_are_those_of_the_server() {
        assert_eq!(crc16("123456789".bytes()), 0x31C3);
        for (tag, slot) in [("foo", 12_182), ("bar", 5_061), ("", 0), ("user1000", 3_443)] {
            assert_eq!(Slot::of_tag(tag), Slot(slot), "{tag}");
        }
    }

    /// Other versions of tasklock use these channels.
    #[test]
    fn tags_are_frozen() {
        for (number, tag) in (0..).zip(TAGS.iter()) {
            assert_eq!(Slot::of_tag(&tag.to_string()), Slot(number));
        }
        assert_eq!(TAGS.len(), COUNT);
        let sum = TAGS.iter().fold(0_u64, |sum, tag| sum.wrapping_mul(31).wrapping_add(u64::from(*tag)));
        assert_eq!(
            (Slot(0).tag(), Slot(1).tag(), Slot(16_383).tag(), sum),
            (3_560, 22_179, 39_296, 13_536_670_272_240_196_212)
        );
    }

    #[test]
    fn every_slot_has_a_number_behind_every_prefix() {
        for prefix in ["", "tasklock:", "a/b.c-d_e:"] {
            for slot in (0..16_384).map(Slot) {
                let number = slot.suffix_for_prefix(prefix);
                assert!(number < 1_000_000);
                assert_eq!(Slot::of_tag(&format!("{prefix}{number:06}")), slot);
            }
        }
    }
}
