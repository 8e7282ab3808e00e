//! Rust toolchains from conda-forge. Each one has its own target folder.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Failure, cargo, programs, target};

/// conda-forge has no standard library of Rust 1.95 for macOS.
const CROSS_VERSION: &str = "1.96.0";
/// A version for which conda-forge has the standard library of Linux on Arm.
const ARM_VERSION: &str = "1.94.0";

pub(super) const MACOS: &str = "aarch64-apple-darwin";
pub(super) const WINDOWS: &str = "x86_64-pc-windows-msvc";
pub(super) const ARM: &str = "aarch64-unknown-linux-gnu";

pub(super) struct Toolchain {
    version: String,
    prefix: PathBuf,
}

impl Toolchain {
    /// Installs the first release of a compiler such as `1.85`.
    pub(super) fn stated(compiler: &str) -> Result<Self, Failure> {
        Self::install(format!("{compiler}.0"), &[])
    }

    /// Installs a compiler with the standard libraries of macOS and Windows, and with their source.
    pub(super) fn cross() -> Result<Self, Failure> {
        let parts = ["rust-src", &format!("rust-std-{MACOS}"), &format!("rust-std-{WINDOWS}")];
        Self::install(CROSS_VERSION.to_owned(), &parts)
    }

    pub(super) fn for_arm() -> Result<Self, Failure> {
        Self::install(ARM_VERSION.to_owned(), &[&format!("rust-std-{ARM}")])
    }

    fn install(version: String, parts: &[&str]) -> Result<Self, Failure> {
        let prefix = folder()?.join(format!("rust-{version}"));
        if !prefix.join("bin/cargo").is_file() {
            let native = format!("rust-std-{}-unknown-linux-gnu", env::consts::ARCH);
            let packages = [&["rust", &native], parts].concat();
            let packages: Vec<_> = packages.iter().map(|package| format!("{package}={version}")).collect();
            // The dependencies are a C compiler and its libraries, which the machine has.
            let arguments: Vec<_> = packages.iter().map(String::as_str).chain(["--no-deps"]).collect();
            programs::install_from_conda(&prefix, &arguments)?;
        }
        Ok(Toolchain { version, prefix })
    }

    pub(super) fn prefix(&self) -> &Path {
        &self.prefix
    }

    pub(super) fn cargo(&self, task: &str) -> Result<Command, Failure> {
        let programs = self.prefix.join("bin");
        let mut cargo = cargo::other(&programs.join("cargo"));
        let path = env::var_os("PATH").unwrap_or_default();
        cargo.env("PATH", env::join_paths([programs].into_iter().chain(env::split_paths(&path)))?);
        // `cargo clippy` would start the cargo that runs us.
        cargo.env_remove("CARGO");
        cargo.env("CARGO_TARGET_DIR", folder()?.join(format!("target-{}", self.version)));
        cargo.env("CARGO_PROFILE_DEV_DEBUG", "false");
        cargo.arg(task);
        Ok(cargo)
    }
}

/// The folder of all toolchains and their builds.
pub(super) fn folder() -> Result<PathBuf, Failure> {
    Ok(target()?.join("platforms"))
}
