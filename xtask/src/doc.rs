//! `cargo xtask doc`: the API pages of all published libraries, with all features.

use std::fs;

use crate::{Failure, cargo, target};

/// The arguments, such as `--open`, go to `cargo doc`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let packages = cargo::published_packages()?;
    let names = packages.iter().filter_map(|package| package["name"].as_str());
    let libraries: Vec<_> = names.filter(|name| !matches!(*name, "tasklock" | "tasklock-cli")).collect();
    // Without `--no-deps`, cargo would document all drivers. With it, the order is open, and rustdoc links only to the crates whose
    // folders exist.
    for library in &libraries {
        fs::create_dir_all(target()?.join("doc").join(library.replace('-', "_")))?;
    }
    let mut document = cargo::command("doc");
    document.args(["--no-deps", "--all-features", "--package=tasklock"]);
    cargo::run(document.args(libraries.iter().map(|name| format!("--package={name}"))).args(arguments))
}
