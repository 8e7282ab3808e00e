//! Record names for stores that restrict the characters or the length of a name. The mapping is part of format 1.

use sha2::{Digest, Sha256};

/// The most bytes of a key that a name shows.
const MAX_READABLE_LEN: usize = 60;

/// Returns the name for a key: a readable part, `-`, and 128 bits of the key's SHA-256. A name has at most 93
/// characters of `a-z0-9-`, and no `-` at either end.
///
/// # Examples
///
/// ```
/// # mod tasklock { pub use tasklock_record as record; }
/// assert!(tasklock::record::name_of("tasklock:Team/7").starts_with("tasklock-team-7-"));
/// ```
#[must_use]
pub fn name_of(key: &str) -> String {
    let mut hash = [0; 16];
    hash.copy_from_slice(&Sha256::digest(key)[..16]);
    format!("{}-{:032x}", name_prefix(key), u128::from_be_bytes(hash))
}

/// Returns the text with which the names of all keys with this prefix begin.
#[must_use]
pub fn name_prefix(prefix: &str) -> String {
    let readable = |(at, byte): (usize, u8)| match byte {
        _ if byte.is_ascii_alphanumeric() => char::from(byte.to_ascii_lowercase()),
        _ if at == 0 => 'x',
        _ => '-',
    };
    prefix.bytes().take(MAX_READABLE_LEN).enumerate().map(readable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other names would not exclude released clients.
    #[test]
    fn names_are_frozen() {
        assert_eq!(name_of("abc"), "abc-ba7816bf8f01cfea414140de5dae2223");
        assert!(name_of("/Ü_b\n").starts_with("x---b--"));
        assert_eq!(name_of(&"k".repeat(577)).len(), 93);
    }

    #[test]
    fn a_name_begins_with_the_name_of_each_prefix() {
        let key = format!(":Team/{}", "7".repeat(99));
        assert!((0..key.len()).all(|end| name_of(&key).starts_with(&name_prefix(&key[..end]))));
    }
}
