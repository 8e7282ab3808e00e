//! The attributes of a lock's item, and the expressions that change them. Clients of different versions share a table,
//! so this format is frozen.

mod draft;
pub(crate) mod group;
mod item;
pub(crate) mod lock;
pub(crate) mod reply_time;
pub(crate) mod stamp;
pub(crate) mod value;

pub(crate) use self::{
    item::{Change, Heartbeat, IS_HELD, Item, KEY, PURGE_AT, StoredLease, UNUSED_KEY, key},
    lock::StoredLock,
};
