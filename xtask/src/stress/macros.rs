//! `cargo xtask stress macros`: the present macro compiles each random function that the macro of the last release compiles.
//! It adds no warning, and coverage counts the lines of each kind of body.
//!
//! All functions form one crate, with a file for each. An error of one phase of the compiler can hide those of later phases. So the
//! check removes the functions with errors, and compiles again until no error is left.

mod functions;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use self::functions::{COVERED, Choices, KNOWN, PRELUDE};
use super::random;
use crate::{
    Failure, cargo,
    releases::{self, Release},
    target, workspace,
};

const FUNCTIONS: usize = 500;
/// The release reports a mistake in an attribute with the lint `deprecated`, where the present macro has an error.
const NO_LINTS: &str = "#![allow(warnings)] #![deny(deprecated)]";
const ALL_LINTS: &str = "#![deny(warnings)]";
/// The other macros that the functions use.
const DEPENDENCIES: &str = r#"
async-recursion = "1"
async-trait = "0.1"
axum = { version = "0.8", default-features = false }
tokio = { version = "1", features = ["rt"] }
tracing = "0.1"
utoipa = { version = "5", features = ["axum_extras"] }
"#;

pub(super) fn run(_filters: &[String]) -> Result<(), Failure> {
    let seed = random::first_seed()?;
    let mut choices = Choices(fastrand::Rng::with_seed(seed));
    let random = (0..FUNCTIONS).map(|_| choices.function());
    let functions: Vec<_> = KNOWN.map(str::to_owned).into_iter().chain(random).collect();

    let present = Crate::create("present", &workspace(), &functions)?;
    let released = Crate::of(&releases::last()?, &functions)?;
    for lints in [NO_LINTS, ALL_LINTS] {
        compare(&present, &released, functions.len(), lints)
            .map_err(|failure| format!("{failure}. To replay: TASKLOCK_SEED={seed} cargo xtask stress macros"))?;
    }
    check_coverage()
}

/// Fails if the release compiles a function under these lints, and the present macro does not.
fn compare(present: &Crate, released: &Crate, count: usize, lints: &str) -> Result<(), Failure> {
    let compiled = present.compiling(count, lints)?;
    let released = released.compiling(count, lints)?;
    println!(
        "with {lints}, the present macro compiles {} of {count} functions, and the release {}",
        compiled.len(),
        released.len()
    );
    let lacks_known = lints == NO_LINTS && !(0..KNOWN.len()).all(|known| released.contains(&known));
    if released.len() < FUNCTIONS / 4 || lacks_known {
        return Err("the release compiles too few of the functions: the check is broken".into());
    }

    let broken: BTreeSet<_> = released.difference(&compiled).copied().collect();
    if broken.is_empty() {
        return Ok(());
    }
    present.select(&broken, lints)?;
    _ = cargo::run(&mut present.cargo("check")?);
    Err(format!("the present macro breaks {} functions", broken.len()).into())
}

/// The compiler's MIR lists the lines that have counters, so this check needs no tools of LLVM.
fn check_coverage() -> Result<(), Failure> {
    let covered = Crate::create("covered", &workspace(), &[COVERED.to_owned()])?;
    covered.select(&BTreeSet::from([0]), NO_LINTS)?;
    cargo::run(covered.cargo("rustc")?.args(["--", "-Cinstrument-coverage", "--emit=mir=lib.mir"]))?;
    let mir = fs::read_to_string(covered.0.join("lib.mir"))?;
    let source = fs::read_to_string(covered.0.join("src/f0.rs"))?;
    let counted = (1..).zip(source.lines()).filter(|(_, line)| line.trim_start().starts_with("mail("));
    let has_counter = |number: &u32| mir.contains(&format!("=> src/f0.rs:{number}:"));
    let missed: Vec<_> = counted.map(|(number, _)| number).filter(|number| !has_counter(number)).collect();
    if missed.is_empty() {
        return Ok(());
    }
    Err(format!("coverage misses the lines {missed:?} of {}/src/f0.rs", covered.0.display()).into())
}

/// The folder of a crate with all functions, outside the workspace.
struct Crate(PathBuf);

impl Crate {
    fn of(release: &Release, functions: &[String]) -> Result<Self, Failure> {
        let sources = target()?.join("macros").join(format!("release-{}", release.name()));
        release.unpack(&sources)?;
        Self::create(release.name(), &sources, functions)
    }

    /// `sources` is the workspace with the macro.
    fn create(name: &str, sources: &Path, functions: &[String]) -> Result<Self, Failure> {
        let folder = target()?.join("macros").join(name);
        fs::create_dir_all(folder.join("src"))?;
        let tasklock = format!("tasklock = {{ path = {:?} }}", sources.join("tasklock"));
        let package = format!("[package]\nname = \"functions-{name}\"\nedition = \"2024\"\n\n[workspace]\n");
        fs::write(folder.join("Cargo.toml"), format!("{package}\n[dependencies]\n{tasklock}{DEPENDENCIES}"))?;
        // With equal versions, all crates share the builds of their dependencies.
        fs::copy(workspace().join("Cargo.lock"), folder.join("Cargo.lock"))?;
        for (number, function) in functions.iter().enumerate() {
            fs::write(folder.join(format!("src/f{number}.rs")), format!("use crate::*;\n{function}\n"))?;
        }
        Ok(Crate(folder))
    }

    /// Returns the numbers of the functions that compile.
    fn compiling(&self, count: usize, lints: &str) -> Result<BTreeSet<usize>, Failure> {
        let mut left = BTreeSet::from_iter(0..count);
        loop {
            self.select(&left, lints)?;
            let output = self.cargo("check")?.args(["--quiet", "--message-format=json"]).output()?;
            if output.status.success() {
                return Ok(left);
            }
            let before = left.len();
            for number in String::from_utf8_lossy(&output.stdout).lines().filter_map(function_with_error) {
                left.remove(&number);
            }
            if left.len() == before {
                cargo::run(&mut self.cargo("check")?)?;
                return Err("an error belongs to no function".into());
            }
        }
    }

    fn select(&self, numbers: &BTreeSet<usize>, lints: &str) -> Result<(), Failure> {
        let modules: String = numbers.iter().map(|number| format!("pub mod f{number};\n")).collect();
        Ok(fs::write(self.0.join("src/lib.rs"), format!("{lints}{PRELUDE}{modules}"))?)
    }

    fn cargo(&self, task: &str) -> Result<Command, Failure> {
        let mut command = cargo::command(task);
        command
            .current_dir(&self.0)
            .env("CARGO_INCREMENTAL", "0")
            .arg("--target-dir")
            .arg(target()?.join("macros/target"));
        Ok(command)
    }
}

/// Reads a message of cargo. An error in another macro's file names the function's file further on.
fn function_with_error(line: &str) -> Option<usize> {
    let message: Value = serde_json::from_str(line).ok()?;
    let message = Some(&message["message"]).filter(|message| message["level"] == "error")?;
    let spans = message["spans"].to_string();
    spans.split("\"src/f").skip(1).find_map(|rest| rest.split_once(".rs\"")?.0.parse().ok())
}
