//! The service is in `examples/`. Here the code of some pages is compiled, because they need the service's dependencies.

#[cfg(doctest)]
#[doc = include_str!("../../../docs/operations.md")]
pub mod operations {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/tickets.md")]
pub mod tickets {}

#[cfg(all(doctest, unix, feature = "tower-tests"))]
#[doc = include_str!("../../../docs/production.md")]
pub mod production {}

#[cfg(all(doctest, feature = "tower-tests"))]
#[doc = include_str!("../../../docs/tower.md")]
pub mod tower_layer {}
