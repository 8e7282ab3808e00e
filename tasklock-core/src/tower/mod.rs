//! A [tower](https://docs.rs/tower) layer that runs each request under a lock, for axum, tonic and hyper.
//!
//! Start with [`LockLayer`]. The manual's page "HTTP services" has examples for axum and tonic. This module needs the
//! feature `tower`.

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
