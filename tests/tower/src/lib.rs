//! Tests of the tower layer, in a package of their own. Each block of Rust on these pages is a test, too.

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
mod readme {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/http.md")]
mod http {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/jobs.md")]
mod jobs {}

#[cfg(all(doctest, unix))]
#[doc = include_str!("../../../docs/production.md")]
mod production {}
