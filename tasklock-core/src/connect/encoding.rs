//! Converts text files that editors and shells have saved to plain UTF-8.
//!
//! Notepad may begin a file with a byte order mark (BOM), and `>` in Windows PowerShell writes UTF-16. All other bytes
//! stay as they are, because a password may contain any of them.

use std::borrow::Cow;

pub(super) const BOM: &[u8] = "\u{feff}".as_bytes();

/// Converts UTF-16 to UTF-8, and removes a BOM.
#[must_use]
pub fn decoded(content: &[u8]) -> Cow<'_, [u8]> {
    match from_utf16(content) {
        Some(text) => Cow::Owned(text.trim_start_matches('\u{feff}').into()),
        None => Cow::Borrowed(content.strip_prefix(BOM).unwrap_or(content)),
    }
}

/// Decodes a configuration file to a string whose lines end with LF or CRLF. Bytes in unsupported encodings become
/// U+FFFD.
#[must_use]
pub fn as_text(content: &[u8]) -> String {
    let text = String::from_utf8_lossy(&decoded(content)).into_owned();
    if text.contains('\n') { text } else { text.replace('\r', "\n") }
}

/// Returns `None` unless the content is valid UTF-16.
fn from_utf16(content: &[u8]) -> Option<String> {
    // Each ASCII character in UTF-16 has a zero byte. If there is no zero byte, an apparent BOM may be the start of a
    // password.
    if !content.contains(&0) || content.len() % 2 != 0 {
        return None;
    }
    let to_unit = match content {
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => u16::from_be_bytes,
        _ => return None,
    };
    let units = content.chunks_exact(2).map(|pair| to_unit([pair[0], pair[1]]));
    char::decode_utf16(units).collect::<Result<_, _>>().ok()
}

/// Checks that decoding never panics, and that text with a BOM decodes to the same bytes from UTF-8 and from UTF-16.
#[cfg(any(test, fuzzing))]
pub fn fuzz(content: &[u8]) {
    let text = format!("#{}", as_text(content));
    let with_bom = format!("\u{feff}{text}");
    let utf16: Vec<u8> = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(decoded(with_bom.as_bytes()), text.as_bytes());
    assert_eq!(decoded(&utf16), text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_unicode_becomes_utf8() {
        for text in ["\u{feff}pä$$ 🔑\r\n", "pä$$ 🔑\r\n"] {
            let utf16 = |to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect::<Vec<_>>();
            for content in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decoded(&content), "pä$$ 🔑\r\n".as_bytes());
            }
        }
    }

    #[test]
    fn other_bytes_stay() {
        for content in [&b"p\xe4ss"[..], b"\xff\xfeab", b"\xfe\xffab", b"\xff\xfea\0b", b"\x30\x82\x01\0", b""] {
            assert_eq!(decoded(content), content);
        }
    }
}
