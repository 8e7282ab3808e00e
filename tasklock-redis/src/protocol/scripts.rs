//! The scripts, joined from their parts. Each part can use the local variables and functions of the parts before it.
//! Begin to read at `scripts/layout.lua`.

macro_rules! parts {
    ($($part:literal),+) => { concat!($(include_str!(concat!("scripts/", $part, ".lua"))),+) };
}

/// Puts the rest of a script into a function. Lua creates a function slowly if it uses many variables of the directly
/// enclosing function. Variables of outer functions are cheap. Without nesting, the script takes twice as long to
/// start.
macro_rules! nested {
    ($($text:expr),+) => { concat!("\nreturn (function()\n", $($text),+, "\nend)()\n") };
}

/// Wraps these parts in a named Lua function, so that only the calls that need them pay for their initialization.
macro_rules! on_demand {
    ($name:literal, $($text:expr),+) => { concat!("\nlocal function ", $name, "()\n", $($text),+, "\nend\n") };
}

macro_rules! lock_paths {
    () => {
        concat!(
            parts!("lock", "lock_single", "layout", "tokens", "lock_short"),
            on_demand!(
                "make_general_path",
                parts!("queue", "lock_enqueue"),
                nested!(
                    parts!("lock_holders"),
                    nested!(
                        parts!("lock_waiters", "lock_steps"),
                        on_demand!("add_rare_steps", parts!("lock_rare_steps")),
                        parts!("lock_dispatch")
                    )
                )
            )
        )
    };
}

macro_rules! pool_step {
    () => {
        nested!(parts!("queue"), nested!(parts!("pool"), nested!(parts!("pool_steps"))))
    };
}

/// Steps on locks.
pub(crate) const LOCK: &str = concat!(lock_paths!(), parts!("lock_run"));
/// Steps on locks, with the setting `replicas`.
pub(crate) const LOCK_WITH_REPLICAS: &str = concat!(lock_paths!(), parts!("lock_replicas", "lock_run"));

/// Steps on pools.
pub(crate) const POOL: &str = concat!(parts!("layout", "tokens"), pool_step!());
/// Steps on pools, with the setting `replicas`.
pub(crate) const POOL_WITH_REPLICAS: &str =
    concat!(parts!("layout", "tokens"), on_demand!("run_step", pool_step!()), parts!("pool_replicas"));

/// Steps at one node of a quorum.
pub(crate) const QUORUM: &str = parts!("quorum");

/// Checks and updates the mark of a master.
pub(crate) const MARK: &str = parts!("mark");
