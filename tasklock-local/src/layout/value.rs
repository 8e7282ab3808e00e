//! The file of a value: the text, and the moment when it expires. The format is frozen.
//!
//! ```text
//! tasklock 1
//! until 1763690030000000
//! value half done%0a50 %25
//! check 200733d1737ec3e5
//! ```
//!
//! `until` is a moment of the clock that fencing tokens follow, or `never`. A line break in the text is escaped.

use std::{path::Path, time::Duration};

use super::{
    lines::{FileBuilder, checked_lines, escape, take_field, take_timestamp, unescape, valid_text},
    record::{Content, MAX_RECORD},
};
use crate::error::LocalError;

/// Longest file of a value, in bytes: 4096 bytes of text, which escaping can triple, and the other lines.
pub(crate) const MAX_VALUE_FILE: usize = 3 * 4096 + 100;
/// The longest time limit of a value.
const MAX_TIME_LIMIT: Duration = Duration::from_secs(24 * 60 * 60);

/// A text that is stored with a key.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Value {
    pub(crate) text: String,
    pub(crate) until: Option<u64>,
}

impl Value {
    /// Returns `None` if the file is incomplete. Then the machine has crashed while a process wrote the value.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut lines = checked_lines(valid_text(bytes))?;
        let until = take_timestamp(&mut lines, "until")?;
        Some(Value { text: unescape(take_field(&mut lines, "value")?), until })
    }

    /// Like [`parse`](Self::parse), but returns an error if another program or another version has written the file at
    /// `path`.
    pub(crate) fn parse_checked(bytes: &[u8], path: &Path) -> Result<Option<Self>, LocalError> {
        let value = Value::parse(bytes);
        if value.is_none() {
            Content::parse(&bytes[..bytes.len().min(MAX_RECORD)]).checked(path)?;
        }
        Ok(value)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut text = FileBuilder::new();
        text.add("until ").add_timestamp(self.until).add("\nvalue ").add(&escape(&self.text));
        text.finish()
    }

    /// Returns whether the value has expired.
    ///
    /// On Unix, `now` is the clock of the tokens, which goes back only at a reboot. A value with more than
    /// `MAX_TIME_LIMIT` left then counts as expired. On Windows, `now` is the wall clock, which a correction may set
    /// back by a little at any time.
    pub(crate) fn has_expired(&self, now: u64) -> bool {
        let left = |until: u64| Duration::from_micros(until.saturating_sub(now));
        let is_too_far_ahead = |until| cfg!(unix) && left(until) > MAX_TIME_LIMIT;
        self.until.is_some_and(|until| until <= now || is_too_far_ahead(until))
    }
}

/// Fuzz check: parses `text` as a value file, both raw and wrapped in a valid header and checksum. Also checks that
/// `text`, stored as a value, survives a round trip.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    let mut file = FileBuilder::new();
    file.add(text);
    for stored in [text.as_bytes(), &file.finish()].into_iter().filter_map(Value::parse) {
        stored.has_expired(1_800_000_000_000_000);
    }
    let value = Value { text: text.to_owned(), until: None };
    assert_eq!(Value::parse(&value.to_bytes()), Some(value));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str, until: Option<u64>) -> Value {
        Value { text: text.to_owned(), until }
    }

    /// Frozen: processes of different versions read each other's files.
    #[test]
    fn format() {
        let limited = value("half done\n50 %", Some(1_763_690_030_000_000)).to_bytes();
        let golden = "tasklock 1\nuntil 1763690030000000\nvalue half done%0a50 %25\ncheck 200733d1737ec3e5\n";
        assert_eq!(String::from_utf8(limited).unwrap(), golden);
        let endless = value("", None).to_bytes();
        assert_eq!(String::from_utf8(endless).unwrap(), "tasklock 1\nuntil never\nvalue \ncheck b9c8b53ed0f84968\n");
    }

    #[test]
    fn any_text_is_read_as_it_was_written() {
        let characters: String = (0..=0x2100).filter_map(char::from_u32).collect();
        for text in
            ["", "%", "%0a", "check 1\ncheck 2\n", "\r\n\0\u{85}\u{2028}\u{10ffff}", &characters, &"\n".repeat(4096)]
        {
            let value = value(text, Some(u64::MAX));
            let mut bytes = value.to_bytes();
            assert!(bytes.len() <= MAX_VALUE_FILE || text == characters, "{}", bytes.len());
            assert_eq!(Value::parse(&bytes), Some(value.clone()));
            bytes.extend(b"left over\n\xd0");
            assert_eq!(Value::parse(&bytes), Some(value));
        }
    }

    /// A killed process may leave a value in its `.gate` file. The file must count as an empty one, so that it is removed.
    #[test]
    fn half_a_value_is_ignored() {
        let whole = value("half done", None).to_bytes();
        for cut in 0..whole.len() {
            assert_eq!(Value::parse(&whole[..cut]), None, "{cut} bytes");
            assert_eq!(Content::parse(&whole[..cut]), Content::Incomplete, "{cut} bytes");
        }
        assert_eq!(Content::parse(&whole), Content::Incomplete);
    }

    #[test]
    fn values_expire() {
        let now = 1_763_690_000_000_000;
        let day = 24 * 60 * 60 * 1_000_000;
        for (until, has_expired) in [
            (None, false),
            (Some(now), true),
            (Some(now + 1), false),
            (Some(now + day), false),
            (Some(now + day + 1), cfg!(unix)),
        ] {
            assert_eq!(value("", until).has_expired(now), has_expired, "{until:?}");
        }
    }
}
