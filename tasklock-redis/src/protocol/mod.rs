//! The requests to a server and its replies: keys, steps, scripts, errors. Nothing here opens a connection.

pub(crate) mod call;
pub(crate) mod error;
pub(crate) mod format;
pub(crate) mod layout;
pub(crate) mod newer;
pub(crate) mod pools;
pub(crate) mod reply;
pub(crate) mod scripts;
pub(crate) mod slot;
pub(crate) mod step;
