//! The election of a leader, and the term in which a process leads or owns a shard.

pub(crate) mod leader;
pub(crate) mod term;
