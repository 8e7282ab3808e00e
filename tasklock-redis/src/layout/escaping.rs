//! Percent-encoding of the characters that would end a hash tag or a field.

use std::fmt::Write as _;

use percent_encoding::percent_decode_str;

pub(super) fn escape(text: &mut String, c: char) {
    for byte in c.encode_utf8(&mut [0; 4]).bytes() {
        let _ = write!(text, "%{byte:02X}");
    }
}

pub(super) fn unescape(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
