//! The readers of a lock, for people. The file of the lock names only the last reader that has joined, and no lock depends on the
//! files here.
//!
//! A process has one locked file for each of its owners that reads. Each reader is one more name of that file, so a reader needs no
//! descriptor of its own. The name has the number of the lock's file, the token, and the times of the grant. It ends with `.lease`, so
//! every version removes it after the death of its process.

use std::{
    fs,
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
    layout::{ReaderName, Record},
};

/// The files of the owners that read in this process.
#[derive(Default)]
pub(super) struct Readers(Mutex<Vec<(Owner, Weak<LockFile>)>>);

/// The name that shows one reader to other processes.
pub(super) struct Reader {
    name: PathBuf,
    file: Arc<LockFile>,
}

impl Readers {
    /// Shows a reader of the lock whose file has this number. After an error, the reader is only missing in lists.
    pub(super) fn add(&self, directory: &Directory, spares: &SpareFiles, of: u64, record: &Record) -> Option<Reader> {
        let name = directory.path().join(ReaderName::of(of, record)?.file_name());
        let holder = record.holder.as_ref()?;
        let mut files = lock(&self.0);
        files.retain(|(_, file)| file.strong_count() > 0);
        let of_owner = files.iter().filter(|(owner, _)| *owner == holder.owner);
        let file = match of_owner.filter_map(|(_, file)| file.upgrade()).find(|file| file.is_of_this_process()) {
            Some(file) => file,
            None => {
                let file = Arc::new(spares.take_or_create(directory).ok()?);
                files.push((holder.owner.clone(), Arc::downgrade(&file)));
                _ = file.write(&record.to_bytes());
                file
            }
        };
        drop(files);
        _ = fs::hard_link(file.path(), &name);
        Some(Reader { name, file })
    }
}

impl Reader {
    pub(super) fn remove(self, spares: &SpareFiles) {
        let is_gone = fs::remove_file(&self.name).is_ok();
        match Arc::into_inner(self.file) {
            Some(file) if is_gone => spares.keep_or_remove(file),
            Some(file) => file.remove(),
            None => {}
        }
    }
}

/// Returns the living readers of the lock whose file has this number, in the order of their tokens.
pub(super) fn all(directory: &Path, of: u64) -> Vec<Holder> {
    let names = fs::read_dir(directory).into_iter().flatten().flatten();
    let readers = names.filter_map(|entry| ReaderName::parse(entry.file_name().to_str()?));
    let mut found: Vec<_> = readers.filter(|reader| reader.lock == of).collect();
    found.sort_unstable();
    found.into_iter().filter_map(|reader| one(directory, reader)).collect()
}

/// Returns this reader, unless it has ended.
pub(super) fn one(directory: &Path, reader: ReaderName) -> Option<Holder> {
    let mut file = LockFile::open_existing(directory.join(reader.file_name())).ok()??;
    if file.try_lock_exclusive().ok()? {
        file.remove();
        return None;
    }
    // After the end of the reader, its process may use the file for another lock.
    let owner = file.read().ok()?.holder()?.owner.clone();
    let now = wall_micros();
    let held = Duration::from_micros(now.saturating_sub(reader.since));
    let remaining = reader.until.map(|until| Duration::from_micros(until.saturating_sub(now)));
    file.is_at(file.path()).ok()?.then(|| Holder::new(owner).held(held).remaining(remaining).token(reader.token))
}
