//! Servers and common tests for the stores that keep records: Kubernetes, S3, MySQL and etcd.
//!
//! A store implements [`Server`], usually with a [`Process`]. Its test file then calls [`shared_tests!`].

// Tests run their futures with `block_on`.
#![allow(async_fn_in_trait)]

mod process;
mod scene;
mod server;
pub mod shared;

pub use crate::{
    process::{Process, accepts, http_status, program, run},
    scene::{Scene, status, text},
    server::{Server, with_parameters},
};

#[cfg(doctest)]
#[doc = include_str!("../../../docs/records.md")]
pub mod records {}

#[cfg(feature = "kubernetes")]
pub mod kubernetes;
#[cfg(all(doctest, feature = "kubernetes"))]
#[doc = include_str!("../../../docs/kubernetes.md")]
pub mod kubernetes_page {}

#[cfg(feature = "s3")]
pub mod s3;

/// The examples of `docs/s3.md`.
#[cfg(all(doctest, feature = "s3"))]
#[doc = include_str!("../../../docs/s3.md")]
pub mod s3_page {}

#[cfg(feature = "mysql")]
pub mod mysql;

#[cfg(all(doctest, feature = "mysql"))]
#[doc = include_str!("../../../docs/mysql.md")]
pub mod mysql_page {}

#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(all(doctest, feature = "etcd"))]
#[doc = include_str!("../../../docs/etcd.md")]
pub mod etcd_page {}
