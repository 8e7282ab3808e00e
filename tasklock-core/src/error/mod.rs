//! The errors that users handle, and the error that backends create.

pub(crate) mod backend_error;
pub(crate) mod lock_error;
