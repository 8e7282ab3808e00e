//! `cargo xtask simulate`: runs the engine in random worlds.

use std::process::Command;

use crate::{Failure, bugs, cargo};

/// About 50 million steps.
const WORLDS_OF_A_TEST: &str = "70000";

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    match arguments {
        [first] if first == "--mutants" => bugs::find(""),
        [first, name] if first == "--mutants" => bugs::find(name),
        _ => cargo::run(simulator().args(arguments)),
    }
}

/// The same worlds for every change.
pub(crate) fn test() -> Command {
    let mut run = simulator();
    run.args(["--worlds", WORLDS_OF_A_TEST]);
    run
}

fn simulator() -> Command {
    let mut run = cargo::command("run");
    run.args(["--quiet", "--profile", "simulation", "--package", "tasklock-simulator", "--"]);
    run
}
