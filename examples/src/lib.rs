//! The examples are in `examples/`. Here the code in the project's documents is made to run, by `cargo test --doc`.
//! Pages about a store with a driver are with the tests of that store, which build the driver anyway.

/// Every block of Rust in it is a test; so with the others.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub mod readme {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/benchmarks.md")]
pub mod benchmarks {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/command.md")]
pub mod command {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/commits.md")]
pub mod commits {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/deadlocks.md")]
pub mod deadlocks {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/doctor.md")]
pub mod doctor {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/errors.md")]
pub mod errors {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/fencing.md")]
pub mod fencing {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guarantees.md")]
pub mod guarantees {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/local.md")]
pub mod local {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/leader.md")]
pub mod leader {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/load.md")]
pub mod load {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/locks.md")]
pub mod locks {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/macro.md")]
pub mod the_macro {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/migrating.md")]
pub mod migrating {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/once.md")]
pub mod once {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/recipes.md")]
pub mod recipes {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/shards.md")]
pub mod shards {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/stores.md")]
pub mod stores {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/tests.md")]
pub mod tests {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/upgrading.md")]
pub mod upgrading {}
