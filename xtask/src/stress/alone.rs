//! `cargo xtask stress alone`: each published crate passes its tests alone, and compiles with each of its features alone.
//!
//! A workspace build unites the features of all members, but a user's build does not. All features at once are left to clippy.

use std::{fs, io, path::Path};

use crate::{Failure, cargo, workspace};

/// These leave the version of `k8s-openapi` to the program.
const WITHOUT_VERSION: [(&str, &str); 2] = [("tasklock-kubernetes", ""), ("tasklock", "kubernetes-unversioned")];

/// The filters select crates by a part of their names.
pub(super) fn run(filters: &[String]) -> Result<(), Failure> {
    let mut packages = cargo::published_packages()?;
    let is_selected = |name: &str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter));
    packages.retain(|package| package["name"].as_str().is_some_and(is_selected));
    if packages.is_empty() {
        return Err(format!("no crate matches {filters:?}").into());
    }
    for package in packages {
        let name = package["name"].as_str().ok_or("a package has no name")?;
        println!("cargo test -p {name}");
        cargo::run(cargo::command("test").args(["--quiet", "--package", name]))?;
        check(name, "")?;
        for (feature, _) in package["features"].as_object().into_iter().flatten() {
            // A feature without code only turns on features of other crates, which have their own checks.
            if has_code(&workspace().join(name).join("src"), feature)? {
                check(name, feature)?;
            }
        }
    }
    // As plain `cargo test` builds the tests.
    cargo::run(cargo::command("clippy").args(["--quiet", "--package=tasklock-tests", "--tests", "--", "-Dwarnings"]))
}

fn check(package: &str, feature: &str) -> Result<(), Failure> {
    println!("{package} {feature}");
    let mut check = cargo::command("check");
    if WITHOUT_VERSION.contains(&(package, feature)) {
        check.env("K8S_OPENAPI_ENABLED_VERSION", "1.33");
    }
    cargo::run(check.args(["--quiet", "--package", package, "--no-default-features", "--features", feature]))
}

/// Whether a `#[cfg]` in this file or folder names the feature.
fn has_code(path: &Path, feature: &str) -> io::Result<bool> {
    if path.is_file() {
        let condition = format!("feature = {feature:?}");
        return Ok(fs::read_to_string(path)?.lines().any(|line| line.contains("#[cfg") && line.contains(&condition)));
    }
    fs::read_dir(path)?.try_fold(false, |is_found, entry| Ok(is_found || has_code(&entry?.path(), feature)?))
}
