//! `cargo xtask simulate`: runs the engine in random worlds.

use crate::{Failure, bugs, cargo};

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    match arguments {
        [first] if first == "--mutants" => bugs::find(""),
        [first, name] if first == "--mutants" => bugs::find(name),
        _ => {
            let mut simulator = cargo::command("run");
            simulator.args(["--quiet", "--profile", "stress", "--package", "tasklock-simulator", "--"]);
            cargo::run(simulator.args(arguments))
        }
    }
}
