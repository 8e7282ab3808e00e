//! Tests of the macros, in a package of their own.

/// A documentation test, because a valid case would make `trybuild` compile all dependencies instead of only checking them.
#[cfg(doctest)]
#[doc = concat!("```standalone_crate\n", include_str!("../tests/ui/valid.rs"), "```")]
mod valid {}

#[cfg(doctest)]
#[doc = include_str!("../../../tasklock-macros/src/synchronized.markdown")]
mod synchronized {}

#[cfg(doctest)]
#[doc = include_str!("../../../tasklock-macros/src/lock_key.markdown")]
mod lock_key {}
