//! Keys: the texts that name locks.

pub(crate) mod encode;
pub(crate) mod hash;
pub(crate) mod name;
