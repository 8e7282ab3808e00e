//! The file name that registers one reader or one permit of a lock. The format is frozen.

use tasklock_core::FencingToken;

use super::record::{Record, Role};

/// The fields encoded in a reader's file name. The owner is in the file's content. Times are as in a [`Record`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ReaderName {
    /// The inode number of the lock file.
    pub(crate) lock_inode: u64,
    pub(crate) token: FencingToken,
    pub(crate) since: u64,
    pub(crate) until: Option<u64>,
}

impl ReaderName {
    /// Returns `None` unless the record is that of a reader or a permit.
    pub(crate) fn of(lock_inode: u64, record: &Record) -> Option<Self> {
        let reader = record.holder.as_ref().filter(|holder| holder.role != Role::Writer)?;
        Some(ReaderName { lock_inode, token: record.token, since: reader.since, until: reader.until })
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix("reader-")?.strip_suffix(".lease")?.split('-');
        let mut number = || parts.next()?.parse().ok();
        Some(ReaderName {
            lock_inode: number()?,
            token: FencingToken::new(number()?),
            since: number()?,
            until: number(),
        })
    }

    pub(crate) fn file_name(self) -> String {
        let until = self.until.map_or_else(|| "never".to_owned(), |until| until.to_string());
        format!("reader-{}-{}-{}-{until}.lease", self.lock_inode, self.token.get(), self.since)
    }
}

/// Fuzz check: a parsed reader name must survive a round trip.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    if let Some(name) = ReaderName::parse(text) {
        assert_eq!(ReaderName::parse(&name.file_name()), Some(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format() {
        for (until, name) in [(Some(9), "reader-6-7-8-9.lease"), (None, "reader-6-7-8-never.lease")] {
            let reader = ReaderName { lock_inode: 6, token: FencingToken::new(7), since: 8, until };
            assert_eq!((reader.file_name().as_str(), ReaderName::parse(name)), (name, Some(reader)));
        }
        assert_eq!(ReaderName::parse("reader-6.lease"), None);
    }
}
