//! Readers and permits beside clients that know no groups, on an emulator, with paused time.
//! `cargo xtask stress bugs group` removes each rule of the protocol, and these tests must fail.

#![allow(clippy::unwrap_used)]

mod cases;
mod clocks;
mod notes;
mod random;
mod released;
mod short_processes;
mod table;
mod tickets;
