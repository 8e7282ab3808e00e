//! A text as editors and shells save it.

/// As Notepad saves it: with a byte order mark and CRLF.
#[must_use]
pub fn with_bom(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes()
}

/// As `>` in Windows PowerShell saves it.
#[must_use]
pub fn as_utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// With a first line that is no valid UTF-8.
#[must_use]
pub fn with_latin1_comment(text: &str) -> Vec<u8> {
    [b"# Z\xfcrich\n", text.as_bytes()].concat()
}

/// One of the functions of this module.
pub type Form = fn(&str) -> Vec<u8>;

/// All forms of a file that may have comments.
pub const FORMS: [Form; 3] = [with_bom, as_utf16, with_latin1_comment];
