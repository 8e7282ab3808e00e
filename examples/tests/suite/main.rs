//! The examples, as a reader would run them.

mod local;
#[cfg(feature = "redis-tests")]
mod redis;
mod run;
