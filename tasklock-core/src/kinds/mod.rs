//! The kinds of locks. The module `locks` exports them.

// First, because the page of `Locker` lists its methods in the order of the modules.
mod plain;

pub(crate) mod all;
pub(crate) mod any;
pub(crate) mod keyed;
pub(crate) mod pool;
pub(crate) mod pool_guard;
pub(crate) mod pool_member;
pub(crate) mod reentrant;
pub(crate) mod rw;
mod several;
pub(crate) mod target;
pub(crate) mod value;
