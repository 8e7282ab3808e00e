//! The nouns of a lock: its key, token, lease ID, mode and holder, and how its lease ends.

pub(crate) mod ending;
pub(crate) mod holder;
pub(crate) mod key;
pub(crate) mod lease_id;
pub(crate) mod mode;
pub(crate) mod stripes;
pub(crate) mod token;
