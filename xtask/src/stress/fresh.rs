//! `cargo xtask stress fresh`: builds the README's program without our `Cargo.lock`, as a user does, and then [tests the stores](newest).
//!
//! Cargo then chooses the newest dependencies that the compiler supports. They may deprecate or break what we use.

use std::{fs, process::Command};

use super::{newest, toolchain::Toolchain};
use crate::{Failure, cargo, target, workspace};

/// The compilers that the manual states, from the newest to the oldest, with the features that need a later one.
pub(super) const OLDER_COMPILERS: [(&str, &[&str]); 2] = [
    ("1.88", &["kubernetes", "kubernetes-unversioned"]),
    ("1.85", &["dynamodb", "mysql", "rabbitmq", "redis", "redis-tls", "s3-profiles"]),
];

/// With filters, only those tests of stores run.
pub(super) fn run(filters: &[String]) -> Result<(), Failure> {
    if filters.is_empty() {
        build_with_each_compiler()?;
    }
    newest::test_stores(filters)
}

fn build_with_each_compiler() -> Result<(), Failure> {
    let mut features = all_features()?;
    build(&mut cargo::command("run"), &features)?;
    for (compiler, too_new) in OLDER_COMPILERS {
        println!("Rust {compiler}");
        features.retain(|feature| !too_new.contains(&feature.as_str()));
        build(&mut Toolchain::stated(compiler)?.cargo("check")?, &features)?;
    }
    Ok(())
}

pub(super) fn all_features() -> Result<Vec<String>, Failure> {
    let packages = cargo::published_packages()?;
    let library = packages.iter().find(|package| package["name"] == "tasklock");
    let features = library.and_then(|library| library["features"].as_object()).ok_or("tasklock has no features")?;
    Ok(features.keys().cloned().collect())
}

/// Runs this command of cargo in a new package.
fn build(command: &mut Command, features: &[String]) -> Result<(), Failure> {
    let folder = target()?.join("fresh");
    let package = folder.join("service");
    if package.exists() {
        fs::remove_dir_all(&package)?;
    }
    fs::create_dir_all(package.join("src"))?;
    fs::write(package.join("Cargo.toml"), manifest(features))?;
    let readme = fs::read_to_string(workspace().join("README.md"))?;
    let program = readme.split("```").find_map(|block| block.strip_prefix("rust\n"));
    fs::write(package.join("src/main.rs"), program.ok_or("the README has no program")?)?;
    // Cargo silences crates from a registry, so this flag concerns only the program and our crates.
    command.env("RUSTFLAGS", "--deny=warnings").env("CARGO_TARGET_DIR", folder.join("target"));
    cargo::run(command.arg("--quiet").current_dir(package))
}

fn manifest(features: &[String]) -> String {
    let path = workspace().join("tasklock");
    format!(
        r#"[package]
name = "service"
edition = "2024"

[dependencies]
tasklock = {{ path = {path:?}, features = {features:?} }}
tokio = {{ version = "1", features = ["macros", "rt-multi-thread"] }}

[profile.dev]
debug = false

[workspace]
"#
    )
}
