//! The names of objects. They are part of format 1.

use object_store::path::Path;
use tasklock_record::{name_of, name_prefix};

/// The key whose object `connect` writes.
pub(crate) const PROBE_KEY: &str = "tasklock\nprobe";
/// A key that never has an object.
pub(crate) const MISSING_KEY: &str = "tasklock\nmissing";
/// The maximum size of a record, in bytes.
pub(crate) const MAX_RECORD_SIZE: usize = 4 << 20;

const EXTENSION: &str = ".json";

/// The folder of the records in their bucket.
#[derive(Clone, Debug)]
pub(crate) struct Folder(Path);

impl Folder {
    /// Parses a folder path. Returns `None` if some servers would reject the path. An object name, including its
    /// folder, can have at most 1,024 bytes.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let fits = path.len() <= 900 && path.split('/').all(|part| part.len() <= 255);
        Path::parse(path).ok().filter(|_| fits && !path.starts_with('/')).map(Folder)
    }

    pub(crate) fn object(&self, key: &str) -> Path {
        self.0.clone().join(name_of(key) + EXTENSION)
    }

    /// Returns the common prefix of the object names of all keys that begin with `prefix`.
    pub(crate) fn object_prefix(&self, prefix: &str) -> String {
        let folder = self.0.as_ref();
        format!("{folder}{}{}", if folder.is_empty() { "" } else { "/" }, name_prefix(prefix))
    }
}

/// Returns whether an object is named like a record. Listing locks reads only such objects.
pub(crate) fn may_be_record(object: &Path) -> bool {
    let hash = object.as_ref().strip_suffix(EXTENSION).and_then(|name| name.rsplit_once('-'));
    hash.is_some_and(|(_, hash)| hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other names would not exclude released clients.
    #[test]
    fn names_are_frozen() {
        for (path, folder) in [("", ""), ("locks", "locks/"), ("a/b/", "a/b/"), ("Ü #%", "Ü #%/")] {
            let object = Folder::parse(path).unwrap().object("abc");
            assert_eq!(object.as_ref(), format!("{folder}abc-ba7816bf8f01cfea414140de5dae2223.json"));
            assert_eq!(Folder::parse(path).unwrap().object_prefix("AB"), format!("{folder}ab"));
            assert!(may_be_record(&object));
        }
    }
}
