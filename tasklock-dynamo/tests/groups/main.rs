//! Readers, permits and stamps, on an emulator, with paused time.
//! `cargo xtask stress bugs group` and `… stamp` remove each rule of the protocol, and these tests must fail.

#![allow(clippy::unwrap_used)]

mod cases;
mod clocks;
mod random;
mod stamp_worlds;
mod stamps;
mod table;
mod tickets;
mod turns;
