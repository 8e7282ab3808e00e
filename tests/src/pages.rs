//! Each block of Rust on these pages is a test.

// This page handles TERM, which Windows does not have.
#[cfg(unix)]
#[doc = include_str!("../../docs/leader.md")]
mod leader {}

#[doc = include_str!("../../docs/locks.md")]
mod locks {}

#[doc = include_str!("../../docs/macro.md")]
mod the_macro {}

#[doc = include_str!("../../docs/recipes.md")]
mod recipes {}

#[doc = include_str!("../../docs/shards.md")]
mod shards {}

#[cfg(feature = "redis-fixture")]
#[doc = include_str!("../../docs/stores/redis-quorum.md")]
mod redis_quorum {}

#[cfg(feature = "record")]
#[doc = include_str!("../../tasklock-record/src/example.markdown")]
mod records {}

#[cfg(feature = "postgres-fixture")]
#[doc = include_str!("../../docs/reference/settings.md")]
mod settings {}

#[cfg(feature = "postgres")]
#[doc = include_str!("../../tasklock-postgres/src/protocol/pool.markdown")]
mod postgres_pools {}

#[cfg(feature = "postgres")]
#[doc = include_str!("../../docs/protecting-data.md")]
mod protecting_data {}
