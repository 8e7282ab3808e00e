//! The seeded bugs: puts each bug of `xtask/bugs.txt` into a copy of the sources, and checks that a test finds it.

use std::{
    collections::HashSet,
    fs,
    path::{Path, PathBuf},
};

use crate::{Failure, cargo, programs, target, workspace};

const LIST: &str = "xtask/bugs.txt";
/// The programs that the tests in the list start.
const SERVERS: &[&str] = &["minio", "postgres", "redis-server"];

/// One entry of the list.
#[derive(Debug, PartialEq)]
struct Bug<'a> {
    name: &'a str,
    file: &'a str,
    old: Vec<&'a str>,
    new: Vec<&'a str>,
    /// Command lines, of which one must fail.
    tests: Vec<&'a str>,
}

/// Puts each bug whose name contains `part` into a copy of the sources, and runs the tests that must find it.
pub(crate) fn find(part: &str) -> Result<(), Failure> {
    let list = fs::read_to_string(workspace().join(LIST))?;
    let mut bugs = parse(&list)?;
    bugs.retain(|bug| bug.name.contains(part));
    if bugs.is_empty() {
        return Err(format!("no bug in {LIST} has a name with {part:?}").into());
    }
    programs::ensure(SERVERS)?;
    let copy = target()?.join("seeded-bugs");
    copy_workspace(&copy)?;
    let mut checked = HashSet::new();
    let mut missed = Vec::new();
    for bug in &bugs {
        if checked.insert(&bug.tests) {
            check_without_a_bug(&copy, &bug.tests)?;
        }
        let file = copy.join(bug.path());
        let correct = fs::read_to_string(&file)?;
        fs::write(&file, bug.put_into(&correct)?)?;
        let failed = failed_test(&copy, &bug.tests);
        fs::write(&file, correct)?;
        match &failed {
            Ok(Some(test)) => println!("found   {}: {test}", bug.name),
            Ok(None) => println!("MISSED  {}", bug.name),
            Err(failure) => println!("BROKEN  {}: {failure}", bug.name),
        }
        if !matches!(failed, Ok(Some(_))) {
            missed.push(format!("cargo xtask stress bugs {:?}", bug.name));
        }
    }
    println!("{} of {} bugs found", bugs.len() - missed.len(), bugs.len());
    if missed.is_empty() {
        Ok(())
    } else {
        Err(format!("the tests miss bugs. To replay:\n{}", missed.join("\n")).into())
    }
}

/// A test that always fails would seem to find every bug.
fn check_without_a_bug(copy: &Path, lines: &[&str]) -> Result<(), Failure> {
    match failed_test(copy, lines)? {
        Some(test) => Err(format!("{test} fails without a bug. To replay:\n{}", lines.join("\n")).into()),
        None => Ok(()),
    }
}

/// Runs these command lines in the copy until a test fails, and returns the name of that test.
fn failed_test(copy: &Path, lines: &[&str]) -> Result<Option<String>, Failure> {
    for line in lines {
        let mut tests = cargo::from_line(line)?;
        // Most of the time goes into compiling.
        tests.current_dir(copy).env("CARGO_TARGET_DIR", copy.join("target")).env("CARGO_INCREMENTAL", "1");
        tests.env("TASKLOCK_TEST_PROGRAMS", programs::folders()?);
        let output = tests.env("RUST_BACKTRACE", "0").output()?;
        if output.status.success() {
            continue;
        }
        let [results, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        let failed = results.lines().find_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
        // Otherwise the bug does not compile, which proves nothing.
        return failed.map(|test| Some(test.to_owned())).ok_or_else(|| format!("{line}\n{errors}{results}").into());
    }
    Ok(None)
}

/// A workspace that has only the crates, the simulator, and the tests with the pages that they read.
fn copy_workspace(copy: &Path) -> Result<(), Failure> {
    let manifest = fs::read_to_string(workspace().join("Cargo.toml"))?;
    let package = manifest.find("[workspace.package]").ok_or("Cargo.toml has no [workspace.package]")?;
    let members = ["tasklock-core", "tasklock-dynamo", "tasklock-record", "simulator", "tests"];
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
    let mut bugs = Vec::new();
    let mut tests = Vec::new();
    for paragraph in list.split("\n\n") {
        let marked = |mark| paragraph.lines().filter_map(|line| line.strip_prefix(mark)).collect::<Vec<_>>();
        match paragraph.lines().find(|line| !line.starts_with('#')) {
            None => {}
            Some(first) if first.starts_with("$ ") => tests = marked("$ "),
            Some(first) => {
                let (name, file) = first.split_once(": ").ok_or_else(|| format!("a bug names no file: {first}"))?;
                bugs.push(Bug { name, file, old: marked("- "), new: marked("+ "), tests: tests.clone() });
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

    /// A change of the code must not leave a bug behind that fits nowhere.
    #[test]
    fn every_bug_fits_into_its_file_and_has_a_test() {
        let list = fs::read_to_string(workspace().join(LIST)).unwrap();
        let bugs = parse(&list).unwrap();
        assert!(bugs.len() >= 40);
        for bug in bugs {
            assert!(!bug.tests.is_empty() && bug.tests.iter().all(|line| cargo::from_line(line).is_ok()), "{bug:?}");
            let source = workspace().join(bug.path());
            bug.put_into(&fs::read_to_string(source).unwrap()).unwrap();
        }
    }
}
