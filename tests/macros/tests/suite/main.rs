//! `#[synchronized]` and `#[derive(LockKey)]`: what they expand to, and the compiler messages for invalid code.

// Included by its path, because a dependency on the other tests would make `macro_ui` check the whole harness, too.
#[allow(unreachable_pub)]
#[path = "../../../src/child.rs"]
mod child;
mod macro_default;
mod macro_detach;
mod macro_drops;
mod macro_functions;
mod macro_futures;
mod macro_keys;
mod macro_lock_key;
mod macro_modes;
mod macro_options;
mod macro_pedantic;
mod macro_returns;
#[cfg(feature = "slow")]
mod macro_ui;
