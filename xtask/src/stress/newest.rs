//! The second half of `cargo xtask stress fresh`: the tests of stores, with the newest dependencies.

use std::{fs, path::Path, process::Command};

use crate::{Failure, cargo, programs, releases::git, target, test, workspace};

/// Each of these parts runs if a crate of its driver is newer than in our `Cargo.lock`.
const DRIVERS: [(&str, &[&str]); 8] = [
    ("dynamodb", &["aws-config", "aws-sdk-dynamodb", "aws-smithy-runtime"]),
    ("etcd", &["h2", "prost"]),
    ("kubernetes", &["kube", "kube-client", "k8s-openapi"]),
    ("mysql", &["mysql_async", "mysql_common"]),
    ("postgres", &["tokio-postgres", "postgres-protocol"]),
    ("rabbitmq", &["lapin", "amq-protocol"]),
    ("redis", &["redis"]),
    ("s3", &["aws-config", "object_store"]),
];

pub(super) fn test_stores(filters: &[String]) -> Result<(), Failure> {
    let copy = target()?.join("fresh/workspace");
    copy_workspace(&copy)?;
    cargo::run(cargo::command("update").arg("--quiet").current_dir(&copy))?;
    let lock_file = |folder: &Path| fs::read_to_string(folder.join("Cargo.lock"));
    let names = parts_to_test(&lock_file(&workspace())?, &lock_file(&copy)?);
    if names.is_empty() {
        println!("Cargo.lock has the newest version of each driver, so `cargo xtask test` covers them");
        return Ok(());
    }
    println!("the tests of {} with the newest dependencies", names.join(", "));
    let parts = names.into_iter().map(test::find).collect::<Result<Vec<_>, _>>()?;
    parts.iter().try_for_each(|part| programs::ensure(part.programs))?;

    // One selection for all parts compiles each dependency once.
    let cargo_in_copy = |task| -> Result<Command, Failure> {
        let mut command = cargo::command(task);
        command
            .args(parts.iter().flat_map(|part| part.packages()))
            .args(["--features", cargo::STRESS])
            .current_dir(&copy);
        command.env("CARGO_TARGET_DIR", copy.with_file_name("tests")).env("CARGO_PROFILE_DEV_DEBUG", "false");
        command.env("TASKLOCK_TEST_PROGRAMS", programs::folders()?);
        Ok(command)
    };
    cargo::run(cargo_in_copy("build")?.args(test::STARTED_BY_STORES))?;
    let mut tests = cargo_in_copy("test")?;
    test::with_threads(&mut tests, 2);
    let programs = parts.iter().flat_map(|part| part.targets()).filter(|word| *word != "--lib");
    tests.args(["--no-fail-fast", "--lib"]).args(programs);
    // The modules `long` stay, because they have most tests of time limits.
    tests.args(["--", "--skip=load::", "--skip=partitions::", "--skip=versions::"]);
    cargo::run(tests.args(filters))
}

fn copy_workspace(copy: &Path) -> Result<(), Failure> {
    if copy.exists() {
        fs::remove_dir_all(copy)?;
    }
    fs::create_dir_all(copy)?;
    let files = cargo::output(git().args(["ls-files", "--cached", "--others", "--exclude-standard"]))?;
    let files: Vec<_> = files.lines().filter(|file| workspace().join(file).exists()).collect();
    // The files keep their times, so that the next run builds only what has changed.
    cargo::run(Command::new("cp").args(["--archive", "--parents"]).args(&files).arg(copy).current_dir(workspace()))
}

/// The arguments are the texts of two lock files.
fn parts_to_test(ours: &str, newest: &str) -> Vec<&'static str> {
    let is_newer = |name: &&str| versions(ours, name) != versions(newest, name);
    let updated = DRIVERS.iter().filter(|(_, crates)| crates.iter().any(is_newer));
    updated.map(|(part, _)| *part).collect()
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
        assert_eq!(parts_to_test(&ours, &ours), [""; 0]);
        for (part, crates) in DRIVERS {
            for name in crates {
                let entry = format!("name = \"{name}\"\nversion = \"");
                let newest = ours.replace(&entry, &format!("{entry}9"));
                // Both stores log in with this crate, and have the table of its settings among their tests.
                let expected =
                    if *name == "aws-config" { vec!["dynamodb", "s3"] } else { vec![test::find(part).unwrap().name] };
                assert_eq!(parts_to_test(&ours, &newest), expected, "{name}");
            }
        }
    }
}
