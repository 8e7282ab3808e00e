//! Locks in any store with conditional writes.

mod name;
mod options;
mod record;
mod store;

pub use crate::{
    name::{name_of, name_prefix},
    options::RecordOptions,
    record::{Lease, Record},
    store::{Page, RecordStore, Reply, StoreTime, Stored, Write},
};
