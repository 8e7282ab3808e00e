//! The recipes are in `examples/`. Here the code for sqlx is compiled with version 0.8, because the workspace has 0.9.

#[cfg(doctest)]
#[doc = include_str!("../../../docs/protecting-data.md")]
mod protecting_data {}

#[cfg(doctest)]
#[doc = include_str!("../../../tasklock-postgres/src/protocol/pool.markdown")]
mod postgres_pools {}
