//! The seeded bugs: puts each bug of `xtask/bugs.txt` into a copy of the sources, and checks that a test finds it.

mod first_failure;
mod strays;

use std::{
    collections::HashSet,
    fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    path::{Path, PathBuf},
};

use crate::{Failure, cargo, programs, releases, target, workspace};

const LIST: &str = "xtask/bugs.txt";

/// One entry of the list.
#[derive(Debug, PartialEq, Hash)]
struct Bug<'a> {
    name: &'a str,
    file: &'a str,
    old: Vec<&'a str>,
    new: Vec<&'a str>,
    /// Command lines, of which one must fail.
    tests: Vec<&'a str>,
    /// The files or folders of those tests.
    test_paths: Vec<&'a str>,
}

/// Puts bugs into a copy of the sources, and runs the tests that must find them.
///
/// `selection` is a part of their names, or `--all`. If it is empty, a bug runs only if a change since the last release
/// concerns it, and no earlier run has found it in its present state. With `--new`, only a change of its entry counts.
pub(crate) fn find(selection: &str) -> Result<(), Failure> {
    let list = fs::read_to_string(workspace().join(LIST))?;
    let mut bugs = parse(&list)?;
    let copy = target()?.join("seeded-bugs");
    // This folder has a file for each found bug. Its name is the bug's fingerprint, and it contains the failed test.
    let found = copy.join("found");
    fs::create_dir_all(&found)?;
    copy_workspace(&copy)?;
    match selection {
        "--all" => {}
        "" | "--new" => {
            let release = releases::last()?;
            let files = if selection.is_empty() { release.changed_files()? } else { Vec::new() };
            retain_changed(&mut bugs, &release, &files)?;
            bugs.retain(|bug| {
                let test = bug.fingerprint(&copy).and_then(|name| fs::read_to_string(found.join(name)));
                test.inspect(|test| println!("earlier {}: {test}", bug.name)).is_err()
            });
        }
        part => {
            bugs.retain(|bug| bug.name.contains(part));
            if bugs.is_empty() {
                return Err(format!("no bug in {LIST} has a name with {part:?}").into());
            }
        }
    }
    programs::ensure(&programs::all())?;
    let mut checked = HashSet::new();
    let mut missed = Vec::new();
    for bug in &bugs {
        if checked.insert(&bug.tests) {
            check_without_a_bug(&copy, &bug.tests)?;
        }
        let receipt = found.join(bug.fingerprint(&copy)?);
        if receipt.exists() {
            fs::remove_file(&receipt)?;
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
        if let Ok(Some(test)) = failed {
            fs::write(receipt, test)?;
        } else {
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

fn retain_changed(bugs: &mut Vec<Bug<'_>>, release: &releases::Release, files: &[PathBuf]) -> Result<(), Failure> {
    let list = release.read(LIST)?;
    let released = parse(&list)?;
    let total = bugs.len();
    bugs.retain(|bug| bug.has_changed(&released, files));
    println!("changes since {} concern {} of {total} bugs; --all runs all of them", release.name(), bugs.len());
    Ok(())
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
        tests.env("CARGO_PROFILE_DEV_DEBUG", "false").env("TASKLOCK_TEST_PROGRAMS", programs::folders()?);
        tests.env("RUST_BACKTRACE", "0");
        if let Some(test) = first_failure::run(&mut tests, &copy.join("cargo.log"))? {
            return Ok(Some(test));
        }
    }
    Ok(None)
}

/// A workspace that has only the crates, the simulator, and the tests with the pages that they read.
fn copy_workspace(copy: &Path) -> Result<(), Failure> {
    let manifest = fs::read_to_string(workspace().join("Cargo.toml"))?;
    let package = manifest.find("[workspace.package]").ok_or("Cargo.toml has no [workspace.package]")?;
    let members = [
        "tasklock-cli",
        "tasklock-core",
        "tasklock-dynamo",
        "tasklock-record",
        "simulator",
        "tests",
        "tests/macros",
        "tests/tower",
    ];
    let head = format!("[workspace]\nresolver = \"3\"\nmembers = {members:?}\n\n");
    fs::create_dir_all(copy)?;
    fs::write(copy.join("Cargo.toml"), format!("{head}{}", &manifest[package..]))?;
    // A test that hangs on a bug would otherwise stop the whole run.
    fs::create_dir_all(copy.join(".cargo"))?;
    fs::write(
        copy.join(".cargo/config.toml"),
        "[target.'cfg(unix)']\nrunner = 'timeout --foreground --verbose 900'\n",
    )?;
    for file in ["Cargo.lock", "README.md"] {
        fs::copy(workspace().join(file), copy.join(file))?;
    }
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
    let mut test_paths = Vec::new();
    for paragraph in list.split("\n\n") {
        let marked = |mark| paragraph.lines().filter_map(|line| line.strip_prefix(mark)).collect::<Vec<_>>();
        match paragraph.lines().find(|line| !line.starts_with('#')) {
            None => {}
            Some(first) if first.starts_with("$ ") => {
                tests = marked("$ ");
                test_paths = marked("@ ").into_iter().flat_map(str::split_whitespace).collect();
            }
            Some(first) => {
                let (name, file) = first.split_once(": ").ok_or_else(|| format!("a bug names no file: {first}"))?;
                bugs.push(Bug {
                    name,
                    file,
                    old: marked("- "),
                    new: marked("+ "),
                    tests: tests.clone(),
                    test_paths: test_paths.clone(),
                });
            }
        }
    }
    Ok(bugs)
}

impl Bug<'_> {
    fn path(&self) -> PathBuf {
        Path::new(if self.file.starts_with("tasklock-") { "" } else { "tasklock-core/src/engine" }).join(self.file)
    }

    /// Whether this bug is not among the `released` ones, or one of the changed `files` has its code or its tests.
    fn has_changed(&self, released: &[Bug<'_>], files: &[PathBuf]) -> bool {
        let is_this = |old: &Bug<'_>| {
            (old.file, &old.old, &old.new, &old.tests) == (self.file, &self.old, &self.new, &self.tests)
        };
        // A module is a file and the folder of the same name.
        let has_tests = |file: &Path| self.test_paths.iter().any(|path| file.with_extension("").starts_with(path));
        !released.iter().any(is_this) || files.iter().any(|file| *file == self.path() || has_tests(file))
    }

    /// A hash of this entry, and of its file and its tests in the workspace `root`.
    fn fingerprint(&self, root: &Path) -> io::Result<String> {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hash_contents(&root.join(self.path()), &mut hasher)?;
        for module in self.test_paths.iter().map(|path| root.join(path)) {
            hash_contents(&module.with_extension("rs"), &mut hasher)?;
            hash_contents(&module, &mut hasher)?;
        }
        Ok(format!("{:016x}", hasher.finish()))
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

/// Hashes a file, or all files below a folder. The path need not exist.
fn hash_contents(path: &Path, hasher: &mut DefaultHasher) -> io::Result<()> {
    if path.is_file() {
        fs::read(path)?.hash(hasher);
    } else if path.is_dir() {
        let mut entries = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        entries.sort();
        entries.iter().try_for_each(|entry| hash_contents(entry, hasher))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{env, process};

    use super::*;

    /// A change of the code must not leave a bug behind that fits nowhere.
    #[test]
    fn every_bug_fits_into_its_file_and_has_a_test() {
        let list = fs::read_to_string(workspace().join(LIST)).unwrap();
        let bugs = parse(&list).unwrap();
        assert!(bugs.len() >= 40);
        for bug in bugs {
            assert!(!bug.tests.is_empty() && bug.tests.iter().all(|line| cargo::from_line(line).is_ok()), "{bug:?}");
            let exists =
                |path: &&str| workspace().join(path).exists() || workspace().join(format!("{path}.rs")).exists();
            assert!(!bug.test_paths.is_empty() && bug.test_paths.iter().all(exists), "{bug:?}");
            let source = workspace().join(bug.path());
            bug.put_into(&fs::read_to_string(source).unwrap()).unwrap();
        }
    }

    #[test]
    fn a_bug_runs_if_it_is_new_or_its_code_or_tests_have_changed() {
        let list = "$ cargo test -p x\n@ tests/sweep\n\nname: policy.rs\n- old\n+ new";
        let bugs = parse(list).unwrap();
        let runs_after = |file: &str| bugs[0].has_changed(&bugs, &[file.into()]);
        for file in ["tasklock-core/src/engine/policy.rs", "tests/sweep.rs", "tests/sweep/jobs.rs"] {
            assert!(runs_after(file), "{file}");
        }
        for file in ["tasklock-core/src/engine/answers.rs", "tests/sweeper.rs"] {
            assert!(!runs_after(file), "{file}");
        }
        for (now, then) in [("+ new", "+ other"), ("-p x", "-p y")] {
            assert!(bugs[0].has_changed(&parse(&list.replace(now, then)).unwrap(), &[]), "{now}");
        }
    }

    #[test]
    fn a_found_bug_runs_again_only_after_a_change_of_it_or_its_code_or_tests() {
        let root = env::temp_dir().join(format!("tasklock-xtask-fingerprint-{}", process::id()));
        let list = "$ cargo test -p x\n@ tests/sweep\n\nname: tasklock-x/lib.rs\n- old\n+ new";
        let fingerprint = |list: &str| parse(list).unwrap()[0].fingerprint(&root).unwrap();
        let changes_it = |file: &str| {
            let before = fingerprint(list);
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), file).unwrap();
            fingerprint(list) != before
        };
        for file in ["tasklock-x/lib.rs", "tests/sweep.rs", "tests/sweep/jobs/once.rs"] {
            assert!(changes_it(file), "{file}");
        }
        for file in ["tasklock-x/other.rs", "tests/sweeper.rs"] {
            assert!(!changes_it(file), "{file}");
        }
        for (now, then) in [("+ new", "+ other"), ("-p x", "-p y")] {
            assert_ne!(fingerprint(list), fingerprint(&list.replace(now, then)), "{now}");
        }
        fs::remove_dir_all(&root).unwrap();
    }
}
