//! The keys of etcd that hold the records. They are part of format 1.

use bytes::Bytes;

const DEFAULT_FOLDER: &str = "tasklock";

/// The text with which all keys begin. It has a slash at both ends.
#[derive(Clone, Debug)]
pub(crate) struct Folder(String);

impl Folder {
    /// Takes the path of an address, without its first slash.
    pub(crate) fn new(path: &str) -> Self {
        let path = path.strip_suffix('/').unwrap_or(path);
        Folder(format!("/{}/", if path.is_empty() { DEFAULT_FOLDER } else { path }))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the key of etcd for the key of a lock.
    pub(crate) fn key(&self, key: &str) -> Bytes {
        format!("{}{key}", self.0).into()
    }

    /// Returns the first key of etcd after all keys with this prefix.
    pub(crate) fn range_end(&self, prefix: &str) -> Bytes {
        let mut end = Vec::from(self.key(prefix));
        if let Some(last) = end.last_mut() {
            *last += 1; // UTF-8 has no byte 255
        }
        end.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other keys would not exclude released clients.
    #[test]
    fn keys_are_frozen() {
        assert_eq!(Folder::new("").key("tasklock:Job/7"), "/tasklock/tasklock:Job/7");
        assert_eq!(Folder::new("shop/locks").key("a"), "/shop/locks/a");
        assert_eq!(Folder::new("shop/locks/").key("a"), "/shop/locks/a");
    }

    #[test]
    fn a_range_ends_after_its_prefix() {
        assert_eq!(Folder::new("").range_end(""), "/tasklock0");
        assert_eq!(Folder::new("").range_end("ÿ"), b"/tasklock/\xc3\xc0"[..]);
    }
}
