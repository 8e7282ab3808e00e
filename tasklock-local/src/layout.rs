//! File names and file contents. Both are frozen, because processes of different versions share a directory.

mod lines;
pub(crate) mod name;
#[cfg(unix)]
pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod value;

pub(crate) use self::{
    lines::end_of_ttl,
    name::{file_name, key_of},
    record::{Content, Record, RecordedHolder, Role, key_after_record},
    value::{MAX_VALUE_FILE, Value},
};
#[cfg(unix)]
pub(crate) use self::{name::is_truncated_name, reader::ReaderName, record::MAX_RECORD};
