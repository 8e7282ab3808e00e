//! A [tower](https://docs.rs/tower) layer that runs each request under a lock, for axum, tonic and hyper.
//!
//! Start with [`LockLayer`]. `docs/tower.md` has examples for axum and tonic.

mod body;
mod buffered;
mod errors;
mod layer;
mod request_lock;
mod service;
mod streaming;

pub use self::{
    body::LockBody,
    buffered::{BufferedLockLayer, BufferedLockService},
    layer::LockLayer,
    service::LockService,
};
