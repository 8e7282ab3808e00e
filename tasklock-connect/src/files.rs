//! Reads the files that users provide: passwords, tokens, certificates and settings. The files may be replaced while
//! the program runs.
//!
//! Errors name the file and the cause, but never the content. If a client library accepts content instead of a path,
//! the backend reads the file here, because those libraries reject or skip text with a byte order mark or in UTF-16.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
    sync::{Arc, Mutex},
};

use super::{
    encoding::{as_text, decoded},
    shown::printable,
};
use tasklock_core::__private::lock;
use tasklock_core::__private::warn;

/// The maximum size of a password file, in MiB. Tokens of cloud providers have up to about 16 KiB.
pub const PASSWORD_LIMIT: u64 = 1;
/// The maximum size of a certificate or key file, in MiB. All public CAs together take about 250 KiB.
pub const CERTIFICATE_LIMIT: u64 = 16;

/// Reads the bytes of a file of at most `limit` MiB.
pub fn read_file(path: &Path, limit: u64) -> Result<Vec<u8>, String> {
    let bytes = limit << 20;
    let mut content = Vec::new();
    let cannot = |why: String| format!("cannot read {}: {why}", named(path));
    // A pipe or a device has no known size, so the reading itself is limited.
    let read = open(path).and_then(|file| file.take(bytes + 1).read_to_end(&mut content));
    if read.map_err(|error| cannot(error.to_string()))? as u64 > bytes {
        return Err(cannot(format!("it is larger than the limit of {limit} MiB; check the path")));
    }
    Ok(content)
}

/// Reads a file of settings in UTF-8 or UTF-16. Its comments begin with `#`, and may have any encoding.
pub fn read_text(path: &Path, limit: u64) -> Result<String, String> {
    let text = as_text(&read_file(path, limit)?);
    text.lines().zip(1..).for_each(|(line, number)| warn_of_other_encoding(path, line, number));
    Ok(text)
}

/// Reads and decodes a file with a setting on each line, whose values may have any encoding.
pub fn read_lines(path: &Path, limit: u64) -> Result<Vec<u8>, String> {
    let content = decoded(&read_file(path, limit)?);
    let has_bare_return = content.windows(2).any(|pair| pair[0] == b'\r' && !b"\r\n".contains(&pair[1]));
    let problem = if content.contains(&0) {
        "has NUL bytes, like UTF-16 without a byte order mark"
    } else if has_bare_return && !content.contains(&b'\n') {
        "ends its lines with a bare carriage return"
    } else {
        return Ok(content);
    };
    Err(format!("{} {problem}: save it as UTF-8, with LF or CRLF", named(path)))
}

/// Warns if [`as_text`] could not decode a character of `line` outside a comment. This is not an error, because the
/// line may be unused.
pub fn warn_of_other_encoding(path: &Path, line: &str, number: usize) {
    let is_comment = |before: &str| before.trim_start().starts_with('#') || before.contains(" #");
    if line.split_once(char::REPLACEMENT_CHARACTER).is_some_and(|(before, _)| !is_comment(before)) {
        warn(format_args!(
            "line {number} of {} is not in UTF-8, so its value is wrong: save the file as UTF-8",
            named(path)
        ));
    }
}

/// Reads a file with one token, and removes the white space around it.
pub fn read_token(path: &Path) -> Result<String, String> {
    token_in(&read_file(path, PASSWORD_LIMIT)?, path)
}

/// Like [`read_token`], but takes `content` that was already read from `path`.
pub fn token_in(content: &[u8], path: &Path) -> Result<String, String> {
    match std::str::from_utf8(&decoded(content)).map(str::trim) {
        // A server may accept a client without a token.
        Ok("") => {
            warn(format_args!("the token file {} is empty", named(path)));
            Ok(String::new())
        }
        Ok(token) if !token.contains(char::is_control) => Ok(token.to_owned()),
        _ => Err(format!("the token file {} must contain only the token: write it on one line, in UTF-8", named(path))),
    }
}

/// Reads a file with one password. Spaces and bytes of any encoding are part of the password, but blank lines after it
/// are not.
pub(super) fn read_password(path: &Path) -> Result<Vec<u8>, String> {
    let content = read_file(path, PASSWORD_LIMIT)?;
    let content = decoded(&content);
    let mut lines = content.split(|byte| *byte == b'\n');
    let mut password = lines.next().unwrap_or_default();
    while let [rest @ .., b'\r'] = password {
        password = rest;
    }
    let file = named(path);
    if password.contains(&0) || lines.any(|line| !line.trim_ascii().is_empty()) {
        return Err(format!("the password file {file} must contain only the password: one line, in UTF-8"));
    }
    if password.is_empty() {
        return Err(format!("the password file {file} is empty"));
    }
    Ok(password.to_vec())
}

/// Reads an optional file as the AWS SDK does: whole, and waiting for the writer of a named pipe.
pub fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, String> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        // A process may also lack the permission for the folder, for example for the home folder of root.
        Err(_) if !path.exists() => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", named(path))),
    }
}

/// Returns the client's certificate and key files if both are set, and fails if only one is. `names` describes them in
/// the error.
pub fn certificate_and_key<T>(certificate: Option<T>, key: Option<T>, names: &str) -> Result<Option<(T, T)>, String> {
    if certificate.is_some() != key.is_some() {
        return Err(format!("{names} must be used together: specify both files"));
    }
    Ok(certificate.zip(key))
}

/// Formats a path for a message. Hides PEM data, because users sometimes pass a private key instead of its path.
#[must_use]
pub fn named(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.contains("-----") { "a file whose path is PEM data".to_owned() } else { format!("`{}`", printable(&text)) }
}

/// Opens a file for reading, without blocking if it is a named pipe that has no writer.
#[cfg(unix)]
fn open(path: &Path) -> io::Result<File> {
    use rustix::fs::{Mode, OFlags};

    let file = rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty())?;
    rustix::fs::fcntl_setfl(&file, OFlags::empty())?;
    Ok(file.into())
}

#[cfg(not(unix))]
fn open(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// The last valid content of files. A file may be missing or half-written while it is being replaced.
#[derive(Clone)]
pub(super) struct LastValid<K, T>(Arc<Mutex<Option<(K, T)>>>);

impl<K: PartialEq, T: Clone> LastValid<K, T> {
    /// Caches and returns `read` if it is `Ok`. Otherwise falls back to the last valid content of the same `files`,
    /// with a warning that calls the content `what`.
    pub(super) fn or_last(&self, files: K, read: Result<T, String>, what: &str) -> Result<T, String> {
        let mut last = lock(&self.0);
        match (read, &*last) {
            (Ok(content), _) => Ok(last.insert((files, content)).1.clone()),
            (Err(why), Some((before, content))) if *before == files => {
                warn(format_args!("using the last valid {what}: {why}"));
                Ok(content.clone())
            }
            (Err(why), _) => Err(why),
        }
    }
}

impl<K, T> Default for LastValid<K, T> {
    fn default() -> Self {
        LastValid(Arc::default())
    }
}
