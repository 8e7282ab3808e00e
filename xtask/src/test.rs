//! `cargo xtask test`: the tests of all parts, or of one.

mod gaps;
mod parts;
pub(crate) mod runner;

use std::{collections::HashSet, env, path::Path, process::Command, thread};

pub(crate) use self::parts::{STARTED_BY_STORES, is_store, stores};
use self::{
    gaps::Gaps,
    parts::{ALL, PARTS, Part},
    runner::Job,
};
use crate::{
    Failure,
    cargo::{self, Artifact},
    examples,
};

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let (name, arguments) = match arguments {
        [name, rest @ ..] if !name.starts_with('-') => (name.as_str(), rest),
        _ => (ALL.name, arguments),
    };
    let part = find(name)?;
    if arguments == ["--no-run"] {
        return part.build().map(drop);
    }
    let (done, arguments) = match arguments {
        [flag] if flag == "--after-cargo-test" => (tests_of_plain_cargo()?, &[][..]),
        _ => (HashSet::new(), arguments),
    };
    let (built, gaps) = thread::scope(|scope| {
        let installing = scope.spawn(|| Gaps::after_installing(part));
        (part.build(), installing.join())
    });
    let (built, gaps) = (built?, gaps.map_err(|_| "the installation has panicked")?);
    if gaps.prevent(part) {
        return Err(gaps.to_string().into());
    }
    let tested = test(part, &built, &gaps, arguments, &done);
    let reported = gaps.report();
    match (tested, reported) {
        (Err(failure), Err(gaps)) => Err(format!("{failure}\n{gaps}").into()),
        (tested, reported) => tested.and(reported),
    }
}

/// Returns the full name of each test that plain `cargo test` runs.
fn tests_of_plain_cargo() -> Result<HashSet<String>, Failure> {
    let mut tests = HashSet::new();
    for program in cargo::artifacts(cargo::command("test").arg("--no-run"))?.iter().filter(|program| program.is_test) {
        tests.extend(list(program, &[])?.iter().map(|test| full_name(program, test)));
    }
    Ok(tests)
}

fn full_name(program: &Artifact, test: &str) -> String {
    format!("{} {} {test}", program.package, program.name)
}

pub(crate) fn find(name: &str) -> Result<&'static Part, Failure> {
    let parts = || PARTS.iter().chain([&ALL]);
    let names = parts().map(|part| part.name).collect::<Vec<_>>().join(", ");
    Ok(parts().find(|part| part.name == name).ok_or(format!("there is no part {name}: choose one of {names}"))?)
}

/// Leaves out the tests whose full names are `done`.
fn test(
    part: &Part,
    built: &[Artifact],
    gaps: &Gaps,
    arguments: &[String],
    done: &HashSet<String>,
) -> Result<(), Failure> {
    let arguments: Vec<_> = arguments.iter().filter(|word| *word != "--").collect();
    let mut jobs = Vec::new();
    if part.doctests {
        let mut doctests = part.cargo("test")?;
        doctests.args(["--doc", "--no-fail-fast", "--"]).args(&arguments);
        jobs.push(Job::new("examples in the documentation", doctests));
    }
    let mut selected = 0;
    for program in built.iter().filter(|program| program.is_test && !gaps.leave_out(&program.name)) {
        let mut words: Vec<String> = arguments.iter().map(|&word| word.clone()).chain(gaps.skip()).collect();
        let mut wanted = list(program, &words)?;
        wanted.retain(|test| !done.contains(&full_name(program, test)));
        let count = wanted.len();
        if !done.is_empty() {
            words = ["--exact".to_owned()].into_iter().chain(wanted).collect();
        }
        selected += count;
        if count > 0 {
            let mut tests = command(program);
            tests.args(words);
            let job = Job::new(format!("{} of {}: {count} tests", program.name, program.package), tests);
            // A store's tests need most of the processor time, so its servers would answer late next to another program.
            jobs.push(if is_store(&program.name) { job.alone() } else { job });
        }
    }
    if selected == 0 && !built.is_empty() {
        return Err(format!("no test of the part {} matches {arguments:?}", part.name).into());
    }
    if part.examples && arguments.is_empty() {
        jobs.extend(examples::commands(built)?.into_iter().map(|(name, example)| Job::new(name, example)));
    }
    runner::run(jobs)
}

/// A test program, as `cargo test` would start it.
pub(crate) fn command(program: &Artifact) -> Command {
    let folder = program.manifest.parent().unwrap_or(Path::new("."));
    let mut tests = Command::new(&program.executable);
    tests.current_dir(folder).env("CARGO_MANIFEST_DIR", folder).env("CARGO_PKG_NAME", &program.package);
    with_threads(&mut tests, 2);
    tests
}

/// Tests with servers often wait, so several run for each processor. More of them only make each other late.
pub(crate) fn with_threads(tests: &mut Command, for_each_processor: usize) {
    let processors = thread::available_parallelism().map_or(1, usize::from);
    if env::var_os("RUST_TEST_THREADS").is_none() {
        // The servers that tests share limit their connections.
        tests.env("RUST_TEST_THREADS", (for_each_processor * processors).min(16).to_string());
    }
}

/// The tests that these arguments select.
pub(crate) fn list(program: &Artifact, arguments: &[String]) -> Result<Vec<String>, Failure> {
    let list = cargo::output(Command::new(&program.executable).args(arguments).arg("--list"))?;
    Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_part_is_no_filter() {
        let failure = run(&["reddis".to_owned()]).unwrap_err().to_string();
        assert!(failure.starts_with("there is no part reddis: choose one of core, "), "{failure}");
    }
}
