//! The atomic steps. Each one is a statement that calls a function of `schema.sql`.

pub(crate) mod check;
pub(crate) mod isolation;
pub(crate) mod ordered;
pub(crate) mod pool;
pub(crate) mod statement;
