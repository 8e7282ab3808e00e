//! Registers the readers and permits of a lock, because the lock file records only the last one to join.
//!
//! Each of them has a `reader-*` hard link. A reader's link is only informational. The links of permits are counted to
//! enforce the limit, so errors on them must not be ignored.
//!
//! A process keeps one locked file for each owner that has readers. Each reader is a hard link to that file, so it
//! needs no descriptor of its own. The link's name contains the lock file's inode number, the token, and the times of
//! the grant. It ends with `.lease`, so every version of tasklock removes the link after its process has died.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use tasklock_core::{
    __private::lock,
    backend::wall_micros,
    inspect::{Holder, Owner},
};

use super::spares::SpareFiles;
use crate::{
    connection::{Directory, LockFile},
    error::LocalError,
    layout::{ReaderName, Record},
};

/// One locked file for each owner that has readers or permits in this process.
#[derive(Default)]
pub(super) struct Readers(Mutex<Vec<(Owner, Weak<LockFile>)>>);

/// The hard link that makes one reader or permit visible to other processes.
pub(super) struct Reader {
    name: PathBuf,
    file: Arc<LockFile>,
}

impl Readers {
    /// Creates the link for the holder in `record`. `of` is the lock file's inode number. Returns `None` for a writer.
    pub(super) fn add(
        &self,
        directory: &Directory,
        spares: &SpareFiles,
        of: u64,
        record: &Record,
    ) -> Result<Option<Reader>, LocalError> {
        let (Some(name), Some(holder)) = (ReaderName::of(of, record), &record.holder) else { return Ok(None) };
        let mut files = lock(&self.0);
        files.retain(|(_, file)| file.strong_count() > 0);
        let mut of_owner =
            files.iter().filter(|(owner, _)| *owner == holder.owner).filter_map(|(_, file)| file.upgrade());
        let is_usable =
            |file: &Arc<LockFile>| file.belongs_to_this_process() && matches!(file.is_at(file.path()), Ok(true));
        let (file, written) = match of_owner.find(is_usable) {
            Some(file) => (file, Ok(())),
            None => {
                let file = Arc::new(spares.take_or_create(directory)?);
                files.push((holder.owner.clone(), Arc::downgrade(&file)));
                let written = file.write(&record.to_bytes());
                (file, written)
            }
        };
        drop(files);
        let reader = Reader { name: directory.path().join(name.file_name()), file };
        let link = |source| LocalError::Io { what: "link", path: reader.name.clone(), source };
        match written.and_then(|()| fs::hard_link(reader.file.path(), &reader.name).map_err(link)) {
            Ok(()) => Ok(Some(reader)),
            Err(error) => {
                reader.remove(spares);
                Err(error)
            }
        }
    }
}

impl Reader {
    /// Returns whether the link still exists. Another program may have removed it.
    pub(super) fn is_linked(&self) -> Result<bool, LocalError> {
        self.file.is_at(&self.name)
    }

    pub(super) fn remove(self, spares: &SpareFiles) {
        let is_gone = fs::remove_file(&self.name).is_ok();
        match Arc::into_inner(self.file) {
            Some(file) if is_gone => spares.keep_or_remove(file),
            Some(file) => file.remove(),
            None => {}
        }
    }
}

/// Returns the live readers or permits of the lock file with the inode number `of`, in the order of their tokens.
pub(super) fn live_holders(directory: &Path, of: u64) -> Result<Vec<Holder>, LocalError> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(|source| LocalError::Io { what: "read", path: directory.to_owned(), source })?;
    let readers = entries.iter().filter_map(|entry| ReaderName::parse(entry.file_name().to_str()?));
    let mut found: Vec<_> = readers.filter(|reader| reader.lock_inode == of).collect();
    found.sort_unstable();
    found.into_iter().filter_map(|reader| live_holder(directory, reader).transpose()).collect()
}

/// Returns the holder that `reader` names, or `None` if it has released the lock or died.
pub(super) fn live_holder(directory: &Path, reader: ReaderName) -> Result<Option<Holder>, LocalError> {
    let Some(mut file) = LockFile::open_existing(directory.join(reader.file_name()))? else { return Ok(None) };
    // Test with a shared `flock`, so that two processes that test at once do not mistake each other for the holder.
    if file.try_lock_shared()? {
        file.remove();
        return Ok(None);
    }
    let now = wall_micros();
    let held = Duration::from_micros(now.saturating_sub(reader.since));
    let remaining = reader.until.map(|until| Duration::from_micros(until.saturating_sub(now)));
    let holder = file.read()?.describe_holder(now).held(held).remaining(remaining).token(reader.token);
    // After the end of the holder, its process may use the file for another lock.
    Ok(file.is_at(file.path())?.then_some(holder))
}
