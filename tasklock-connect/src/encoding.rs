//! Converts text files that editors and shells have saved to plain UTF-8.
//!
//! Notepad may begin a file with a byte order mark (BOM), and `>` in Windows PowerShell writes UTF-16. All other bytes
//! stay as they are, because a password may contain any of them.

use std::io::Read as _;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Converts UTF-16 with a BOM to UTF-8, and removes a BOM.
#[must_use]
pub fn decoded(content: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::new();
    // Reading from a slice cannot fail.
    _ = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(content).read_to_end(&mut decoded);
    decoded
}

/// Decodes a configuration file. Bytes in unsupported encodings become U+FFFD.
#[must_use]
pub fn as_text(content: &[u8]) -> String {
    String::from_utf8_lossy(&decoded(content)).into_owned()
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
        let text = "\u{feff}pä$$ 🔑\r\n";
        let utf16 = |to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect::<Vec<_>>();
        for content in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decoded(&content), "pä$$ 🔑\r\n".as_bytes());
        }
    }

    #[test]
    fn other_bytes_stay() {
        for content in [&b"p\xe4ss"[..], b"\xffab", b"a\0b\0", b"\x30\x82\x01\0", b""] {
            assert_eq!(decoded(content), content);
        }
    }
}
