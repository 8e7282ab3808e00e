//! The atomic steps as requests, and the records in their replies.

pub(crate) mod messages;

use bytes::Bytes;
use tasklock_core::backend::{BackendError, StepResult};
use tasklock_record::{Page, Record, Stored};

use self::messages::{Compare, CreateWatch, Delete, KeyValue, Operation, Put, Range, RangeReply, Txn, Watch};
use crate::layout::Folder;

/// The maximum number of records in one page of a listing.
const PAGE_SIZE: i64 = 200;

/// One state of a key in etcd: the condition for the next write.
#[derive(Clone, Debug)]
pub struct EtcdVersion {
    revision: i64,
    value: Bytes,
    /// A revision of the cluster at which the key still had this state.
    seen: i64,
}

impl EtcdVersion {
    pub(crate) fn written(revision: i64, value: Bytes) -> Self {
        EtcdVersion { revision, value, seen: revision }
    }
}

pub(crate) fn read(key: Bytes) -> Range {
    Range { key, ..Range::default() }
}

/// Reads the records with this prefix, after the page that has returned `from`.
pub(crate) fn page(folder: &Folder, prefix: &str, from: Option<&str>) -> Range {
    // Each character of the page token encodes one byte of the last key: see `parse_page`.
    let after = from.map(|last| last.chars().map(|byte| byte as u8).chain([0]).collect());
    Range {
        key: after.unwrap_or_else(|| folder.key(prefix)),
        range_end: folder.range_end(prefix),
        limit: PAGE_SIZE,
        revision: 0,
    }
}

pub(crate) fn parse_page(folder: &Folder, reply: RangeReply) -> Page {
    // The key of another program need not be UTF-8.
    let next = reply.kvs.last().filter(|_| reply.more).map(|last| last.key.iter().copied().map(char::from).collect());
    let records = reply.kvs.into_iter().filter_map(|pair| parse_record(folder, pair, 0).ok());
    Page::new(records.map(|stored| stored.record).collect(), next)
}

/// Writes if the key has this version, or does not exist. Otherwise it reads the key.
pub(crate) fn write(key: Bytes, value: Bytes, version: Option<&EtcdVersion>) -> Txn {
    let put = Operation { put: Some(Put { key: key.clone(), value }), ..Operation::default() };
    let read = Operation { range: Some(read(key.clone())), ..Operation::default() };
    Txn { compare: condition(&key, version), success: vec![put], failure: vec![read] }
}

pub(crate) fn delete(key: Bytes, version: &EtcdVersion) -> Txn {
    let compare = condition(&key, Some(version));
    Txn {
        compare,
        success: vec![Operation { delete: Some(Delete { key }), ..Operation::default() }],
        failure: Vec::new(),
    }
}

/// A write whose condition always fails. etcd still checks the right to write.
pub(crate) fn trial_write(folder: &Folder) -> Txn {
    write(folder.key(""), Bytes::new(), Some(&EtcdVersion::written(-1, Bytes::new())))
}

fn condition(key: &Bytes, version: Option<&EtcdVersion>) -> Vec<Compare> {
    let compare = |target, mod_revision, value| Compare { target, key: key.clone(), mod_revision, value };
    let revision = compare(Compare::MOD, Some(version.map_or(0, |version| version.revision)), None);
    let value = version.map(|version| compare(Compare::VALUE, None, Some(version.value.clone())));
    [revision].into_iter().chain(value).collect()
}

pub(crate) fn watch(key: Bytes, since: &EtcdVersion) -> Watch {
    Watch { create: CreateWatch { key, start_revision: since.seen.saturating_add(1) } }
}

/// Returns the record that a read of one key has found. `seen` is the revision of the cluster in that reply.
pub(crate) fn parse_read(folder: &Folder, reply: RangeReply, seen: i64) -> StepResult<Option<Stored<EtcdVersion>>> {
    reply.kvs.into_iter().next().map(|pair| parse_record(folder, pair, seen)).transpose()
}

pub(crate) fn parse_record(folder: &Folder, pair: KeyValue, seen: i64) -> StepResult<Stored<EtcdVersion>> {
    let record = Record::decode(&pair.value)?;
    if folder.key(record.key()) != pair.key {
        return Err(BackendError::fatal(
            "etcd has the record of another lock under this key: do not copy records, and do not nest one folder inside another",
        ));
    }
    Ok(Stored::new(record, EtcdVersion { revision: pair.mod_revision, value: pair.value, seen }))
}
