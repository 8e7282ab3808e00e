//! The crate's public API: the backend, and the methods that change the schema.

mod batches;
pub(crate) mod lock;
mod migrate;
mod suspension;
