//! Compiles the recipe for actix-web: `cargo xtask stress actix`.

#[cfg(doctest)]
#[doc = include_str!("../../../docs/actix.md")]
pub mod recipe {}
