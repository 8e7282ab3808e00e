//! The common format of all files: a first line with the version, lines with a name and a value, and a checksum.

use std::{borrow::Cow, fmt::Write as _};

use percent_encoding::percent_decode_str;
use tasklock_core::{__private::ceil_micros, Ttl};

/// The first line of every file. The number is the version of the format.
pub(super) const HEADER: &str = "tasklock 1\n";

/// Builds the text of a file. It avoids `format!`, whose CPU cost is comparable to that of a system call.
pub(super) struct FileBuilder(String);

impl FileBuilder {
    pub(super) fn new() -> Self {
        let mut text = FileBuilder(String::with_capacity(512));
        text.add(HEADER);
        text
    }

    pub(super) fn add(&mut self, text: &str) -> &mut Self {
        self.0.push_str(text);
        self
    }

    pub(super) fn add_decimal(&mut self, mut number: u64) -> &mut Self {
        const MAX_DIGITS: usize = 20;
        let mut digits = [0; MAX_DIGITS];
        let mut start = MAX_DIGITS;
        loop {
            start -= 1;
            digits[start] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                break;
            }
        }
        self.0.extend(digits[start..].iter().map(|digit| char::from(*digit)));
        self
    }

    /// Adds a hexadecimal number with leading zeros.
    pub(super) fn add_hex(&mut self, number: u128, digits: u32) -> &mut Self {
        let digit = |place| char::from(b"0123456789abcdef"[(number >> (4 * place)) as usize & 0xF]);
        self.0.extend((0..digits).rev().map(digit));
        self
    }

    /// Adds a timestamp in microseconds, or `never`.
    pub(super) fn add_timestamp(&mut self, moment: Option<u64>) -> &mut Self {
        match moment {
            Some(moment) => self.add_decimal(moment),
            None => self.add("never"),
        }
    }

    /// Ends the last line and adds the checksum.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.add("\n");
        let checksum = checksum(self.0.as_bytes());
        self.add("check ").add_hex(checksum.into(), 16).add("\n");
        self.0.into_bytes()
    }
}

/// Returns the text before the first invalid UTF-8. A short record may leave the end of a longer one behind it, and
/// this end may begin in the middle of a character.
pub(super) fn valid_text(bytes: &[u8]) -> &str {
    match std::str::from_utf8(bytes) {
        Ok(text) => text,
        Err(e) => std::str::from_utf8(&bytes[..e.valid_up_to()]).unwrap_or_default(),
    }
}

/// Returns the lines between the first one and the checksum. `None` means that the checksum is wrong or missing,
/// because a crash of the machine may leave half a file.
pub(super) fn checked_lines(text: &str) -> Option<&str> {
    let mut rest = text.strip_prefix(HEADER)?;
    while !rest.starts_with("check ") {
        rest = rest.split_once('\n')?.1;
    }
    let end = text.len() - rest.len();
    let sum = u64::from_str_radix(take_field(&mut rest, "check")?, 16).ok()?;
    (sum == checksum(&text.as_bytes()[..end])).then(|| &text[HEADER.len()..end])
}

/// Removes the next line from `rest` and returns its value. `None` means that the line has another name.
pub(super) fn take_field<'a>(rest: &mut &'a str, name: &str) -> Option<&'a str> {
    let (line, after) = rest.split_once('\n')?;
    let value = line.strip_prefix(name)?.strip_prefix(' ')?;
    *rest = after;
    Some(value)
}

/// Like [`take_field`], for a timestamp in microseconds. The inner `None` means `never`.
pub(super) fn take_timestamp(rest: &mut &str, name: &str) -> Option<Option<u64>> {
    match take_field(rest, name)? {
        "never" => Some(None),
        moment => moment.parse().ok().map(Some),
    }
}

/// Returns `now` plus the ttl. `None` means that the lease or value never expires.
pub(crate) fn end_of_ttl(ttl: Ttl, now: u64) -> Option<u64> {
    ttl.duration().map(|ttl| now.saturating_add(ceil_micros(ttl)))
}

/// Detects half-written files. It is no protection against forged files.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.chunks(8).fold(0xcbf2_9ce4_8422_2325, |sum, chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        (sum ^ u64::from_le_bytes(word)).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23)
    })
}

/// Escapes control characters and `%`, so that the text fits into one line.
pub(super) fn escape(text: &str) -> Cow<'_, str> {
    // In UTF-8, control characters beyond ASCII begin with the byte 0xC2.
    if !text.bytes().any(|b| b == b'%' || b < 0x20 || b == 0x7F || b == 0xC2) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(3 * text.len());
    for c in text.chars() {
        if c == '%' || c.is_control() {
            let _ = c.encode_utf8(&mut [0; 4]).bytes().try_for_each(|byte| write!(escaped, "%{byte:02x}"));
        } else {
            escaped.push(c);
        }
    }
    Cow::Owned(escaped)
}

pub(super) fn unescape(value: &str) -> String {
    percent_decode_str(value).decode_utf8_lossy().into_owned()
}
