//! The requests to a server and its replies: steps and scripts. Nothing here opens a connection.

pub(crate) mod call;
pub(crate) mod format;
pub(crate) mod mark;
pub(crate) mod pools;
pub(crate) mod quorum;
pub(crate) mod reply;
pub(crate) mod rights;
pub(crate) mod scripts;
pub(crate) mod step;
