//! Reads the files that an address names. They may be replaced while the program runs.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
    sync::{Arc, Mutex},
};

use super::{shown::printable, warning::warn};
use crate::mutex::lock;

/// The largest file of passwords, in MiB. Tokens of cloud providers have up to about 16 KiB.
pub const PASSWORD_LIMIT: u64 = 1;
/// The largest file of certificates or keys, in MiB. All public authorities together have about 250 KiB.
pub const CERTIFICATE_LIMIT: u64 = 16;

/// Reads a file of at most `limit` MiB. The error names the file, and never its content.
pub fn read_file(path: &Path, limit: u64) -> Result<Vec<u8>, String> {
    let (bytes, mut content) = (limit << 20, Vec::new());
    let cannot = |why: String| format!("cannot read {}: {why}", named(path));
    // A pipe or a device has no known size, so the reading itself is limited.
    let read = open(path).and_then(|file| file.take(bytes + 1).read_to_end(&mut content));
    if read.map_err(|error| cannot(error.to_string()))? as u64 > bytes {
        return Err(cannot(format!("it is larger than the limit of {limit} MiB; check the path")));
    }
    Ok(content)
}

/// Returns the files of the client's certificate and key, unless both are missing. `names` is what the error calls them.
pub fn certificate_and_key<T>(certificate: Option<T>, key: Option<T>, names: &str) -> Result<Option<(T, T)>, String> {
    if certificate.is_some() != key.is_some() {
        return Err(format!("{names} go together: name both files"));
    }
    Ok(certificate.zip(key))
}

/// Returns the name of a file for a message. Users sometimes put a key itself where its path belongs.
pub(super) fn named(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.contains("-----") {
        "a file whose path is a text in PEM format".to_owned()
    } else {
        format!("`{}`", printable(&text))
    }
}

/// Does not wait for the writer of a named pipe.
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
    /// Returns what was read from `files` now, or else what was read from them before. `what` names it for a warning.
    pub(super) fn or_last(&self, files: K, read: Result<T, String>, what: &str) -> Result<T, String> {
        let mut last = lock(&self.0);
        match (read, &*last) {
            (Ok(content), _) => Ok(last.insert((files, content)).1.clone()),
            (Err(why), Some((before, content))) if *before == files => {
                warn(format_args!("the last valid {what} used: {why}"));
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
