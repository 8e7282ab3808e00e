//! The content of a lock file: the fencing token and the holder. The format is frozen.
//!
//! ```text
//! tasklock 1
//! token 1763690000000001
//! nonce 000102030405060708090a0b0c0d0e0f
//! mode exclusive
//! since 1763690000000000
//! until 1763690030000000
//! waker -
//! pid 4711
//! host web-3
//! application billing
//! owner billing@web-3:4711
//! check f223976b1c7f0864
//! ```
//!
//! `nonce` is the lease ID, and `waker` is the name of the holder's socket. Times are microseconds of the wall clock.
//! They inform people, and no lock depends on them.
//!
//! The file `tokens` has no lines between `token` and `check`. Readers ignore all bytes after the line `check`: they
//! remain from an earlier, longer record. A record fits into a memory page, and one system call writes it.
//!
//! If the name of the file is cut, a line `key …` follows the record, for lists of locks. A stored record may lack it.
//!
//! The record of a permit has `mode exclusive` and `waker -`, so that no reader joins it, and waiters poll. The line
//! `permit LEASE_ID` follows the record and its key. It counts only if it equals `nonce`, because it may remain from an
//! earlier record.

use std::{path::Path, sync::Arc};

use tasklock_core::{
    FencingToken,
    backend::LeaseId,
    inspect::{Holder, Owner},
};

use super::{
    lines::{FileBuilder, HEADER, checked_lines, escape, take_field, take_timestamp, unescape, valid_text},
    name::needs_truncation,
};
use crate::error::LocalError;

/// Longest record in bytes.
pub(crate) const MAX_RECORD: usize = 4096;
/// The maximum length in bytes of the host, application and owner names. All three then fit into a record, even if
/// every byte is escaped.
const MAX_NAME: usize = 384;

/// The beginning of the first line in every version of the format.
const MAGIC: &str = "tasklock ";

/// The parsed content of a lock file.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Content {
    /// There is no complete record: the file is new, or a crash of the machine has left it half written.
    Incomplete,
    Record(Record),
    /// Another version of tasklock has written the file.
    OtherVersion(String),
    /// Another program has written the file.
    Foreign,
}

/// A fencing token and the process that received it. In the file `tokens`, the token is the start of the
/// token clock, and there is no process.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Record {
    pub(crate) token: FencingToken,
    pub(crate) holder: Option<RecordedHolder>,
}

/// The last process that acquired the lock. Only the `flock` of the file shows whether the process still holds it.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct RecordedHolder {
    pub(crate) lease_id: LeaseId,
    pub(crate) role: Role,
    pub(crate) since: u64,
    pub(crate) until: Option<u64>,
    /// The file name of the socket that notifies waiters of the release. `None` if the holder has no socket.
    pub(crate) socket: Option<Arc<str>>,
    pub(crate) owner: Owner,
}

/// The mode in which a lock is held. Readers share a lock only with readers, and permits only with permits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Writer,
    Reader,
    Permit,
}

impl Content {
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let text = valid_text(bytes);
        if text.starts_with(HEADER) {
            return parse_record(text).map_or(Content::Incomplete, Content::Record);
        }
        // After a crash of the machine, a file may end too early, or with zeros. Files of other programs may also
        // contain zeros, so the part before the first zero must be the beginning of a record.
        let written = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
        let (written, rest) = bytes.split_at(written);
        if HEADER.as_bytes().starts_with(written) && rest.iter().all(|byte| *byte == 0) && bytes.len() <= MAX_RECORD {
            return Content::Incomplete;
        }
        match text.strip_prefix(MAGIC).and_then(|rest| rest.lines().next()) {
            Some(version) => Content::OtherVersion(version.chars().take(20).collect()),
            None => Content::Foreign,
        }
    }

    /// Returns an error if another program or another version has written the file at `path`.
    pub(crate) fn checked(self, path: &Path) -> Result<Self, LocalError> {
        match self {
            Content::OtherVersion(version) => Err(LocalError::Version { path: path.to_owned(), version }),
            Content::Foreign => Err(LocalError::Foreign { path: path.to_owned() }),
            known => Ok(known),
        }
    }

    #[cfg(any(unix, test, fuzzing))]
    pub(crate) fn holder(&self) -> Option<&RecordedHolder> {
        match self {
            Content::Record(record) => record.holder.as_ref(),
            _ => None,
        }
    }

    pub(crate) fn token(&self) -> Option<FencingToken> {
        match self {
            Content::Record(record) => Some(record.token),
            _ => None,
        }
    }

    /// Returns the holder's role. An unknown holder counts as a writer.
    #[cfg(unix)]
    pub(crate) fn role(&self) -> Role {
        self.holder().map_or(Role::Writer, |holder| holder.role)
    }

    /// Describes the holder for people. Without a record, the holder is unknown.
    pub(crate) fn describe_holder(&self, now: u64) -> Holder {
        let micros = std::time::Duration::from_micros;
        match self {
            Content::Record(Record { token, holder: Some(holder) }) => Holder::new(holder.owner.clone())
                .held(micros(now.saturating_sub(holder.since)))
                .remaining(holder.until.map(|until| micros(until.saturating_sub(now))))
                .token(*token),
            _ => Holder::new(Owner::recorded("unknown", "unknown", 0, "unknown")),
        }
    }
}

impl Record {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut text = FileBuilder::new();
        text.add("token ").add_decimal(self.token.get());
        if let Some(RecordedHolder { lease_id, role, since, until, socket, owner }) = &self.holder {
            text.add("\nnonce ").add_hex(lease_id.as_u128(), 32);
            text.add("\nmode ").add(if *role == Role::Reader { "shared" } else { "exclusive" });
            text.add("\nsince ").add_decimal(*since).add("\nuntil ").add_timestamp(*until);
            text.add("\nwaker ").add(socket.as_deref().unwrap_or("-"));
            text.add("\npid ").add_decimal(owner.pid().into());
            text.add("\nhost ").add(&escape(shorten(owner.host())));
            text.add("\napplication ").add(&escape(shorten(owner.application())));
            text.add("\nowner ").add(&escape(shorten(owner.name())));
        }
        text.finish()
    }

    /// Serializes the record for the lock file of `key`. Appends a `key` line if the file name is truncated, and a
    /// `permit` line if the holder is a permit.
    pub(crate) fn to_bytes_for(&self, key: &str) -> Vec<u8> {
        let mut bytes = self.to_bytes();
        if needs_truncation(key) {
            bytes.extend(format!("key {key}\n").into_bytes());
        }
        if let Some(permit) = self.holder.as_ref().filter(|holder| holder.role == Role::Permit) {
            bytes.extend(format!("permit {}\n", permit.lease_id).into_bytes());
        }
        bytes
    }
}

/// Returns the key that follows a record. It has no checksum: compare it with the name of the file.
pub(crate) fn key_after_record(bytes: &[u8]) -> Option<&str> {
    take_field(&mut text_after_record(valid_text(bytes))?, "key")
}

fn text_after_record(text: &str) -> Option<&str> {
    Some(text.split_once("\ncheck ")?.1.split_once('\n')?.1)
}

fn parse_record(text: &str) -> Option<Record> {
    let mut lines = checked_lines(text)?;
    let token = FencingToken::new(take_field(&mut lines, "token")?.parse().ok()?);
    let mut holder = parse_holder(lines)?;
    let mut rest = text_after_record(text)?;
    take_field(&mut rest, "key");
    if let (Some(holder), Some(permit)) = (&mut holder, take_field(&mut rest, "permit"))
        && permit == holder.lease_id.to_string()
    {
        holder.role = Role::Permit;
    }
    Some(Record { token, holder })
}

/// Parses the holder's lines. Returns `None` if a line is missing or invalid, and `Some(None)` if there is no holder.
fn parse_holder(mut lines: &str) -> Option<Option<RecordedHolder>> {
    if lines.is_empty() {
        return Some(None);
    }
    let rest = &mut lines;
    let lease_id = LeaseId::from_u128(u128::from_str_radix(take_field(rest, "nonce")?, 16).ok()?);
    let role = match take_field(rest, "mode")? {
        "exclusive" => Role::Writer,
        "shared" => Role::Reader,
        _ => return None,
    };
    let since = take_field(rest, "since")?.parse().ok()?;
    let until = take_timestamp(rest, "until")?;
    let socket = match take_field(rest, "waker")? {
        "-" => None,
        name => Some(name.into()),
    };
    let pid = take_field(rest, "pid")?.parse().ok()?;
    let host = unescape(take_field(rest, "host")?);
    let application = unescape(take_field(rest, "application")?);
    let owner = Owner::recorded(unescape(take_field(rest, "owner")?), host, pid, application);
    Some(Some(RecordedHolder { lease_id, role, since, until, socket, owner }))
}

fn shorten(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_NAME)]
}

/// Fuzz check: parses `bytes` as a lock file, both raw and wrapped in a valid header and checksum. A parsed record must
/// survive a round trip.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    _ = (Content::parse(bytes), key_after_record(bytes));
    let mut text = FileBuilder::new();
    text.add(valid_text(bytes));
    let content = Content::parse(&text.finish());
    content.describe_holder(1_800_000_000_000_000);
    let Content::Record(record) = content else { return };
    // Writing shortens names.
    let written = record.to_bytes();
    let again = Content::parse(&written);
    assert_eq!(again.token(), Some(record.token));
    let facts = |it: &RecordedHolder| (it.lease_id, it.role, it.since, it.until, it.socket.clone());
    assert_eq!(again.holder().map(facts), record.holder.as_ref().map(facts));
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn record() -> Record {
        let owner = Owner::recorded("billing@web-3:4711", "web-3", 4711, "billing");
        let lease_id = LeaseId::from_u128(0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f);
        let since = 1_763_690_000_000_000;
        let until = Some(1_763_690_030_000_000);
        let holder = RecordedHolder { lease_id, role: Role::Writer, since, until, socket: None, owner };
        Record { token: FencingToken::new(1_763_690_000_000_001), holder: Some(holder) }
    }

    /// Frozen: processes of different versions read each other's files.
    #[test]
    fn format() {
        let golden = "tasklock 1\ntoken 1763690000000001\nnonce 000102030405060708090a0b0c0d0e0f\nmode exclusive\n\
                      since 1763690000000000\nuntil 1763690030000000\nwaker -\npid 4711\nhost web-3\n\
                      application billing\nowner billing@web-3:4711\ncheck f223976b1c7f0864\n";
        assert_eq!(String::from_utf8(record().to_bytes()).unwrap(), golden);
        let without_holder = Record { token: FencingToken::new(7), holder: None };
        assert_eq!(
            String::from_utf8(without_holder.to_bytes()).unwrap(),
            "tasklock 1\ntoken 7\ncheck 0828fa14841b7ff1\n"
        );
    }

    #[test]
    fn a_written_record_can_be_read() {
        let mut record = record();
        let odd = Owner::recorded("a\nb%41 %", "хост", 0, "x".repeat(MAX_NAME));
        let holder = record.holder.as_mut().unwrap();
        (holder.role, holder.until, holder.socket, holder.owner) = (Role::Reader, None, Some("w.sock".into()), odd);
        for record in [self::record(), record, Record { token: FencingToken::new(u64::MAX), holder: None }] {
            let mut bytes = record.to_bytes();
            assert_eq!(Content::parse(&bytes), Content::Record(record.clone()));
            // The rest of a longer record, which begins in the middle of a character.
            bytes.extend(b"left over\n\xd0");
            assert_eq!(Content::parse(&bytes), Content::Record(record));
        }
    }

    #[test]
    fn a_long_key_follows_the_record() {
        let record = record();
        let long = "Ж".repeat(256);
        assert_eq!(record.to_bytes_for("short"), record.to_bytes());
        let bytes = record.to_bytes_for(&long);
        assert_eq!(bytes, [record.to_bytes(), format!("key {long}\n").into_bytes()].concat());
        assert_eq!((Content::parse(&bytes), key_after_record(&bytes)), (Content::Record(record), Some(&*long)));
    }

    #[test]
    fn a_permit_is_a_writer_with_one_more_line() {
        let writer = record();
        let mut permit = record();
        permit.holder.as_mut().unwrap().role = Role::Permit;
        for key in ["short".to_owned(), "Ж".repeat(256)] {
            let mut bytes = permit.to_bytes_for(&key);
            let line = b"permit 000102030405060708090a0b0c0d0e0f\n";
            assert_eq!(bytes, [&writer.to_bytes_for(&key), &line[..]].concat());
            assert_eq!(Content::parse(&bytes), Content::Record(permit.clone()));

            let mut next = record();
            next.holder.as_mut().unwrap().lease_id = LeaseId::from_u128(9);
            let written = next.to_bytes_for(&key);
            bytes[..written.len()].copy_from_slice(&written);
            assert_eq!(Content::parse(&bytes), Content::Record(next), "the line of an earlier record has counted");
        }
    }

    #[test]
    fn the_longest_record_fits_into_a_page() {
        let mut record = record();
        let worst = "\u{85}".repeat(1000);
        record.holder.as_mut().unwrap().owner = Owner::recorded(worst.clone(), worst.clone(), u32::MAX, worst);
        record.token = FencingToken::new(u64::MAX);
        let bytes = record.to_bytes();
        assert!(bytes.len() <= MAX_RECORD, "{}", bytes.len());
        assert_matches!(Content::parse(&bytes), Content::Record(_));
    }

    #[test]
    fn half_written_records_are_ignored() {
        let whole = record().to_bytes();
        for cut in 0..whole.len() {
            assert_eq!(Content::parse(&whole[..cut]), Content::Incomplete, "{cut} bytes");
            let mut zeroed = whole.clone();
            zeroed[cut..].fill(0);
            assert_eq!(Content::parse(&zeroed), Content::Incomplete, "zeros from {cut}");
        }
        for at in HEADER.len()..whole.len() - 1 {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert_eq!(Content::parse(&changed), Content::Incomplete, "a bit of byte {at}");
        }
        assert_eq!(Content::parse(&[0; 100]), Content::Incomplete);
    }

    #[test]
    fn records_of_other_programs_are_reported() {
        assert_eq!(Content::parse(b"tasklock 2\nanything"), Content::OtherVersion("2".to_owned()));
        assert_eq!(Content::parse(b"tasklock 10\n"), Content::OtherVersion("10".to_owned()));
        let zeros = [0; MAX_RECORD + 1];
        let image = [&[0; 510][..], b"\x55\xaa"].concat();
        for foreign in [&b"#!/bin/sh\n"[..], b"4711\n", b"\xff\xfe", b"tasklist", b"\0\x01\0", &image, &zeros] {
            assert_eq!(Content::parse(foreign), Content::Foreign);
        }
    }
}
