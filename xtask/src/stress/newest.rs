//! The second half of `cargo xtask stress fresh`: the tests of stores, with the newest dependencies that our compiler allows.
//!
//! Our `Cargo.lock` suits the oldest stated compiler, so it keeps an AWS SDK that few users get.

use std::{fs, path::Path, process::Command};

use crate::{Failure, cargo, programs, releases::git, target, test, workspace};

/// These parts always run, because their drivers consist of many crates.
const AWS_PARTS: [&str; 2] = ["dynamodb", "s3"];
/// Each of these parts runs if a crate of its driver is newer than in our `Cargo.lock`.
const DRIVERS: [(&str, &[&str]); 6] = [
    ("etcd", &["h2", "prost"]),
    ("kubernetes", &["kube", "kube-client", "k8s-openapi"]),
    ("mysql", &["mysql_async", "mysql_common"]),
    ("postgres", &["tokio-postgres", "postgres-protocol"]),
    ("rabbitmq", &["lapin", "amq-protocol"]),
    ("redis", &["redis"]),
];

pub(super) fn test_stores(filters: &[String]) -> Result<(), Failure> {
    let copy = target()?.join("fresh/workspace");
    copy_for_this_compiler(&copy)?;
    cargo::run(cargo::command("update").arg("--quiet").current_dir(&copy))?;
    let lock_file = |folder: &Path| fs::read_to_string(folder.join("Cargo.lock"));
    let names = parts_to_test(&lock_file(&workspace())?, &lock_file(&copy)?);
    println!("the tests of {} with the newest dependencies", names.join(", "));
    let parts = names.into_iter().map(test::find).collect::<Result<Vec<_>, _>>()?;
    parts.iter().try_for_each(|part| programs::ensure(part.programs))?;

    // One selection for all parts compiles each dependency once.
    let cargo_in_copy = |task| -> Result<Command, Failure> {
        let mut command = cargo::command(task);
        command.args(parts.iter().flat_map(|part| part.packages())).current_dir(&copy);
        command.env("CARGO_TARGET_DIR", copy.with_file_name("tests")).env("CARGO_PROFILE_DEV_DEBUG", "false");
        command.env("TASKLOCK_TEST_PROGRAMS", programs::folders()?);
        Ok(command)
    };
    cargo::run(cargo_in_copy("build")?.args(test::STARTED_BY_STORES))?;
    let mut tests = cargo_in_copy("test")?;
    test::with_threads(&mut tests, 2);
    tests.args(["--no-fail-fast", "--lib", "--test", "groups", "--test", test::STORES, "--"]);
    // The modules `long` stay, because they have most tests of time limits.
    tests.args(test::SKIP_STRESS.iter().filter(|skip| !skip.contains("long")));
    cargo::run(tests.args(filters))
}

/// Cargo chooses dependencies by `rust-version`, so each manifest of the copy states the present compiler.
fn copy_for_this_compiler(copy: &Path) -> Result<(), Failure> {
    if copy.exists() {
        fs::remove_dir_all(copy)?;
    }
    fs::create_dir_all(copy)?;
    let files = cargo::output(git().args(["ls-files", "--cached", "--others", "--exclude-standard"]))?;
    let files: Vec<_> = files.lines().filter(|file| workspace().join(file).exists()).collect();
    // The files keep their times, so that the next run builds only what has changed.
    cargo::run(Command::new("cp").args(["--archive", "--parents"]).args(&files).arg(copy).current_dir(workspace()))?;

    let version = cargo::output(&mut cargo::command("--version"))?;
    let version = version.split([' ', '-']).nth(1).ok_or("cargo prints no version")?;
    let stated = format!("rust-version = \"{version}\"\n");
    for manifest in files.iter().filter(|file| file.ends_with("Cargo.toml")).map(|file| copy.join(file)) {
        let text = fs::read_to_string(&manifest)?;
        let lines =
            text.split_inclusive('\n').map(|line| if line.starts_with("rust-version = ") { &stated } else { line });
        fs::write(manifest, lines.collect::<String>())?;
    }
    Ok(())
}

/// The arguments are the texts of two lock files.
fn parts_to_test(ours: &str, newest: &str) -> Vec<&'static str> {
    let is_newer = |name: &&str| versions(ours, name) != versions(newest, name);
    let updated = DRIVERS.iter().filter(|(_, crates)| crates.iter().any(is_newer));
    AWS_PARTS.into_iter().chain(updated.map(|(part, _)| *part)).collect()
}

fn versions<'a>(lock_file: &'a str, name: &str) -> Vec<&'a str> {
    lock_file.split(&format!("name = \"{name}\"\n")).skip(1).filter_map(|entry| entry.lines().next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_newer_driver_adds_its_part() {
        let ours = fs::read_to_string(workspace().join("Cargo.lock")).unwrap();
        assert_eq!(parts_to_test(&ours, &ours), AWS_PARTS);
        for (part, crates) in DRIVERS {
            for name in crates {
                let entry = format!("name = \"{name}\"\nversion = \"");
                let newest = ours.replace(&entry, &format!("{entry}9"));
                assert_eq!(parts_to_test(&ours, &newest)[2..], [test::find(part).unwrap().name], "{name}");
            }
        }
    }
}
