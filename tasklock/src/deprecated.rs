//! Hidden re-exports of the names that were at the crate root in commit 79d1d8b, so that old programs still build.

#[doc(hidden)]
pub use tasklock_core::{deprecated::*, memory};

#[doc(hidden)]
pub use crate::backend::{Address, register_scheme};
#[cfg(feature = "rabbitmq")]
#[doc(hidden)]
pub use crate::errors::ChannelsInUse;
#[cfg(feature = "local")]
#[doc(hidden)]
pub use crate::errors::LocalError;
