//! Makes the file name of a lock from its key.

use std::fmt::Write as _;

use percent_encoding::percent_decode_str;

/// The longest file name in bytes, without its ending. Name and ending must fit into 143 bytes, the
/// limit of some encrypting file systems.
const MAX_LEN: usize = 120;
/// The maximum number of bytes kept from a name that is too long. A hash follows them.
const MAX_PREFIX_LEN: usize = 80;

/// Returns the file name of a lock, without an ending. Different keys have different names, also on file systems that
/// ignore upper and lower case or normalize Unicode. The name contains no `/`, so the file stays in the directory.
///
/// Lower-case letters, digits and `-_.:@=+,` remain as they are. Any other byte becomes `%` and two hexadecimal digits.
/// If the result is too long, it is cut, and `%%` and a hash of the key follow. No other name contains `%%`.
pub(crate) fn file_name(key: &str) -> String {
    let mut name = String::with_capacity(key.len() + 8);
    let mut cut_len = 0;
    for byte in key.bytes() {
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b':' | b'@' | b'=' | b'+' | b',' => {
                name.push(char::from(byte));
            }
            _ => {
                let _ = write!(name, "%{byte:02x}");
            }
        }
        if name.len() <= MAX_PREFIX_LEN {
            cut_len = name.len();
        }
    }
    if name.len() > MAX_LEN {
        name.truncate(cut_len);
        let _ = write!(name, "%%{:032x}", hash(key.as_bytes()));
    }
    name
}

/// Returns the key that belongs to a file name without its ending. `None` means that the name was cut, or that
/// [`file_name`] has not made it.
pub(crate) fn key_of(name: &str) -> Option<String> {
    let key = percent_decode_str(name).decode_utf8().ok()?.into_owned();
    Some(key).filter(|key| file_name(key) == name)
}

/// Returns whether the file name of this key is cut, so that [`key_of`] cannot read it.
pub(crate) fn needs_truncation(key: &str) -> bool {
    3 * key.len() > MAX_LEN && is_truncated_name(&file_name(key))
}

pub(crate) fn is_truncated_name(name: &str) -> bool {
    name.contains("%%")
}

/// FNV-1a with 128 bits. An attacker can find two long keys with one hash. Such keys share a lock and a value.
fn hash(bytes: &[u8]) -> u128 {
    const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    bytes.iter().fold(OFFSET, |hash, byte| (hash ^ u128::from(*byte)).wrapping_mul(PRIME))
}

/// Fuzz check: parses `text` as a file name. Also checks that `text`, used as a key, can be recovered from its file
/// name unless that name is truncated.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    key_of(text);
    let name = file_name(text);
    assert!(name.len() <= MAX_LEN && !name.contains('/'));
    assert_eq!(key_of(&name).as_deref(), (!needs_truncation(text)).then_some(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Frozen: if the names change, processes of two versions can hold one lock at the same time.
    #[test]
    fn format() {
        for (key, name) in [
            ("tasklock:team:acme", "tasklock:team:acme"),
            ("a/b", "a%2fb"),
            ("../../etc/passwd", "..%2f..%2fetc%2fpasswd"),
            (".", "."),
            ("..", ".."),
            ("A", "%41"),
            ("a b%20", "a%20b%2520"),
            ("import\nticks", "import%0aticks"),
            ("caf\u{e9}", "caf%c3%a9"),
            ("e\u{301}", "e%cc%81"),
            ("a\\b*?{}", "a%5cb%2a%3f%7b%7d"),
        ] {
            assert_eq!(file_name(key), name);
            assert_eq!(key_of(name).as_deref(), Some(key));
        }
        assert_eq!(key_of(&file_name(&"x".repeat(121))), None);
        assert_eq!(key_of("A"), None);
        assert_eq!(file_name(&"x".repeat(120)), "x".repeat(120));
        assert_eq!(file_name(&"x".repeat(121)), format!("{}%%{}", "x".repeat(80), "d10892a5dee0e755e26bcd511a19e4d7"));
        assert_eq!(
            file_name(&"Ж".repeat(256)),
            format!("{}%%{}", "%d0%96".repeat(13), "480e8528853a3e05abefc4a83977c58d")
        );
    }

    #[test]
    fn the_hash_matches_published_values() {
        assert_eq!(hash(b""), 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d);
        assert_eq!(hash(b"a"), 0xd228_cb69_6f1a_8caf_7891_2b70_4e4a_8964);
        assert_eq!(hash(b"foobar"), 0x343e_1662_793c_64bf_6f0d_3597_ba44_6f18);
    }

    #[test]
    fn names_are_different_and_short() {
        let long = "x".repeat(512);
        let keys = ["a", "A", "a%", "%61", "a/b", "a%2fb", "a\\b", &long, &long[1..], &"X".repeat(512)];
        let names: std::collections::HashSet<_> = keys.iter().map(|key| file_name(key)).collect();
        assert_eq!(names.len(), keys.len());
        for name in names {
            assert!(name.len() <= MAX_LEN && !name.contains('/') && name == name.to_lowercase(), "{name}");
        }
    }
}
