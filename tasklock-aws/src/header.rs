//! Checks the texts that become a part of an HTTP header. The AWS SDK and `object_store` panic for an invalid one, or
//! quote it.

use std::env;

/// The characters that a client can send in a header.
#[derive(Clone, Copy, Debug)]
pub enum Charset {
    /// Printable ASCII.
    Ascii,
    /// Also tabs and characters outside ASCII. The SDK signs requests with such credentials, and emulators accept them.
    Unicode,
}

impl Charset {
    fn contains(self, c: char) -> bool {
        match self {
            Charset::Ascii => matches!(c, ' '..='~'),
            Charset::Unicode => c == '\t' || !c.is_ascii_control(),
        }
    }
}

/// Fails unless a signed request can carry these credentials.
pub fn check_credentials(access_key: &str, session_token: Option<&str>, charset: Charset) -> Result<(), String> {
    check_header("the access key", "AWS_ACCESS_KEY_ID", access_key, charset)?;
    check_header("the session token", "AWS_SESSION_TOKEN", session_token.unwrap_or_default(), charset)
}

/// Fails if `text` has a character outside `charset`. The error names `variable` if the text comes from there, and
/// otherwise `subject`.
pub fn check_header(subject: &str, variable: &str, text: &str, charset: Charset) -> Result<(), String> {
    let fault = match text.chars().find(|c| !charset.contains(*c)) {
        None => return Ok(()),
        Some('\r' | '\n') => "a line break",
        Some('\u{feff}') => "a byte order mark",
        Some(c) if c.is_control() => "a control character",
        Some(_) => "a curly quote or another character outside ASCII",
    };
    let is_of_variable = env::var(variable).is_ok_and(|value| value.trim() == text.trim());
    let name = if is_of_variable { variable } else { subject };
    Err(format!("{name} has {fault}, but an HTTP header needs printable ASCII: remove that character"))
}
