//! `cargo xtask simulate --mutants`: checks that a simulation, the sweep or a unit test of the engine finds each known kind of bug.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use crate::{Failure, cargo, target, workspace};

const WORLDS: &str = "20000";
/// The backend with a simulation of its own.
const RECORD: &str = "tasklock-record";
/// The backend whose readers and permits have random tests of their own.
const DYNAMO: &str = "tasklock-dynamo";
/// The names of the bugs that the sweep of faults must find begin like this.
const SWEEP: &str = "sweep";

/// One entry of `simulator/bugs.txt`.
#[derive(Debug, PartialEq)]
struct Bug<'a> {
    name: &'a str,
    file: &'a str,
    old: Vec<&'a str>,
    new: Vec<&'a str>,
}

/// Puts each bug whose name contains `part` into a copy of the sources, and runs what must find it.
pub(crate) fn find(part: &str) -> Result<(), Failure> {
    let list = fs::read_to_string(workspace().join("simulator/bugs.txt"))?;
    let bugs = parse(&list)?;
    let bugs: Vec<_> = bugs.iter().filter(|bug| bug.name.contains(part)).collect();
    if bugs.is_empty() {
        return Err(format!("no bug in simulator/bugs.txt has a name with {part:?}").into());
    }
    let copy = target()?.join("simulator-bugs");
    copy_workspace(&copy)?;
    let mut missed = 0;
    for bug in &bugs {
        let file = copy.join(bug.path());
        let correct = fs::read_to_string(&file)?;
        fs::write(&file, bug.put_into(&correct)?)?;
        let found = if bug.name.starts_with(SWEEP) {
            found_by_test(&copy, &["test", "--package", "tasklock-tests", "--test", "behaviour", SWEEP], "violation ")
        } else if bug.file.starts_with(RECORD) {
            found_by_test(&copy, &["test", "--package", RECORD, "--lib", "simulation"], "the world ")
        } else if bug.file.starts_with(DYNAMO) {
            found_by_test(&copy, &["test", "--package", DYNAMO, "--test", "groups"], "---- ")
        } else {
            found_by(&copy)
        };
        fs::write(&file, correct)?;
        match found? {
            Some(how) => println!("found   {}: {how}", bug.name),
            None => {
                missed += 1;
                println!("MISSED  {}", bug.name);
            }
        }
    }
    println!("{} of {} bugs found", bugs.len() - missed, bugs.len());
    if missed == 0 { Ok(()) } else { Err("the simulations and the tests miss a bug".into()) }
}

/// What finds the bug in this copy, if anything does.
fn found_by(copy: &Path) -> Result<Option<String>, Failure> {
    let build = in_copy(copy, &["build", "--package", "tasklock-simulator"])?;
    if !build.status.success() {
        return Err(String::from_utf8_lossy(&build.stderr).into());
    }
    let simulation = Command::new(copy.join("target/release/tasklock-simulator"))
        .args(["--worlds", WORLDS])
        .env("RUST_BACKTRACE", "0")
        .output()?;
    if !simulation.status.success() {
        return Ok(Some(last_line(&simulation.stdout, "at ").unwrap_or("the simulator panicked".into())));
    }
    let tests = in_copy(copy, &["test", "--package", "tasklock-core", "--lib", "engine::"])?;
    Ok((!tests.status.success()).then(|| last_line(&tests.stdout, "    engine::").unwrap_or("a test".into())))
}

/// What these tests find in this copy. Each of their findings begins with `start`.
fn found_by_test(copy: &Path, arguments: &[&str], start: &str) -> Result<Option<String>, Failure> {
    let tests = in_copy(copy, arguments)?;
    match last_line(&tests.stdout, start) {
        None if !tests.status.success() => Err(String::from_utf8_lossy(&[tests.stderr, tests.stdout].concat()).into()),
        violation => Ok(violation),
    }
}

/// The last line that begins with `start`: the violation, or the name of a failed test.
fn last_line(output: &[u8], start: &str) -> Option<String> {
    let output = String::from_utf8_lossy(output);
    output.lines().rev().find(|line| line.starts_with(start)).map(|line| line.trim().chars().take(150).collect())
}

/// Most of the time goes into compiling. So the copy is optimized less.
fn in_copy(copy: &Path, arguments: &[&str]) -> Result<Output, Failure> {
    let mut command = cargo::command(arguments[0]);
    command.args(["--quiet", "--release"]).args(&arguments[1..]).current_dir(copy);
    command.env("CARGO_TARGET_DIR", copy.join("target")).env("CARGO_INCREMENTAL", "1");
    command.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1").env("CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS", "true");
    command.env("RUST_BACKTRACE", "0");
    Ok(command.output()?)
}

/// A workspace that has only the crates, the simulator, and the tests with the pages that they read.
fn copy_workspace(copy: &Path) -> Result<(), Failure> {
    let manifest = fs::read_to_string(workspace().join("Cargo.toml"))?;
    let package = manifest.find("[workspace.package]").ok_or("Cargo.toml has no [workspace.package]")?;
    let members = ["tasklock-core", "simulator", RECORD, DYNAMO, "tests"];
    let head = format!("[workspace]\nresolver = \"3\"\nmembers = {members:?}\n\n");
    fs::create_dir_all(copy)?;
    fs::write(copy.join("Cargo.toml"), format!("{head}{}", &manifest[package..]))?;
    fs::copy(workspace().join("Cargo.lock"), copy.join("Cargo.lock"))?;
    for entry in fs::read_dir(workspace())? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with("tasklock") || name == "docs" || members.contains(&&*name) {
            copy_folder(&workspace().join(&name), &copy.join(&name))?;
        }
    }
    Ok(())
}

fn copy_folder(from: &Path, to: &Path) -> Result<(), Failure> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_folder(&from, &to)?;
        } else {
            fs::copy(from, to)?;
        }
    }
    Ok(())
}

fn parse(list: &str) -> Result<Vec<Bug<'_>>, Failure> {
    let mut bugs: Vec<Bug<'_>> = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_prefix("- "), line.strip_prefix("+ "), bugs.last_mut()) {
            (Some(old), _, Some(bug)) => bug.old.push(old),
            (_, Some(new), Some(bug)) => bug.new.push(new),
            _ => {
                let (name, file) = line.split_once(": ").ok_or_else(|| format!("a bug names no file: {line}"))?;
                bugs.push(Bug { name, file, old: Vec::new(), new: Vec::new() });
            }
        }
    }
    Ok(bugs)
}

impl Bug<'_> {
    fn path(&self) -> PathBuf {
        Path::new(if self.file.starts_with("tasklock-") { "" } else { "tasklock-core/src/engine" }).join(self.file)
    }

    fn put_into(&self, source: &str) -> Result<String, Failure> {
        let lines: Vec<_> = source.lines().collect();
        let is_here = |window: &[&str]| window.iter().zip(&self.old).all(|(line, old)| line.trim() == *old);
        let places: Vec<_> = (0..).zip(lines.windows(self.old.len())).filter(|(_, window)| is_here(window)).collect();
        let [(place, _)] = places[..] else {
            return Err(format!("{}: its lines occur {} times in {}", self.name, places.len(), self.file).into());
        };
        Ok([&lines[..place], &self.new, &lines[place + self.old.len()..]].concat().join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change of the engine must not leave a bug behind that fits nowhere.
    #[test]
    fn every_bug_fits_into_the_engine() {
        let list = fs::read_to_string(workspace().join("simulator/bugs.txt")).unwrap();
        let bugs = parse(&list).unwrap();
        assert!(bugs.len() >= 40);
        for bug in bugs {
            let source = workspace().join(bug.path());
            bug.put_into(&fs::read_to_string(source).unwrap()).unwrap();
        }
    }
}
