//! `cargo xtask stress fuzz`: gives random input to our parsers. The targets are in `fuzz/`.

use std::{env, fs, path::Path, process::Command};

use super::{fail_with, random::number};
use crate::{Failure, cargo, programs, target, workspace};

const SECONDS: u64 = 30;
/// An input is at most 4 KiB. These limits report one that makes a parser hang, or allocate without bound.
const LIMITS: [&str; 4] = ["-max_len=4096", "-timeout=10", "-malloc_limit_mb=64", "-rss_limit_mb=2048"];
const EXTREMES: [u64; 5] = [0, i32::MAX as u64, u32::MAX as u64, i64::MAX as u64, u64::MAX];

/// The filters select targets by a part of their names.
pub(super) fn run(filters: &[String]) -> Result<(), Failure> {
    let seconds = SECONDS * number("TASKLOCK_SCALE", 1..=10_000)?.unwrap_or(1);
    let (sources, built) = (workspace().join("fuzz"), target()?.join("fuzz"));
    let mut names = targets()?;
    names.retain(|name| filters.is_empty() || filters.iter().any(|filter| name.contains(filter)));
    if names.is_empty() {
        return Err(format!("no target in fuzz/targets matches {filters:?}").into());
    }
    // So the targets test the versions of the dependencies that we release.
    fs::copy(workspace().join("Cargo.lock"), sources.join("Cargo.lock"))?;
    let mut build = cargo::other(&programs::from_crates_io("cargo-fuzz", "0.13.2")?);
    // Our code has no `unsafe`, so it needs no sanitizer, and thus no nightly compiler.
    build.args(["build", "--sanitizer=none", "--debug-assertions", "--release", "--codegen-units=16", "--target-dir"]);
    cargo::run(build.arg(&built))?;
    let host = cargo::output(Command::new("rustc").args(["--print", "host-tuple"]))?;

    let mut failures = Vec::new();
    for name in names {
        // What a run has learned stays here for the next one.
        let corpus = built.join("corpus").join(&name);
        add_seeds(&sources.join("seeds").join(&name), &corpus)?;
        let mut fuzzer = Command::new(built.join(host.trim()).join("release").join(&name));
        // An address must find no files and variables of this user.
        fuzzer.env_clear().env("HOME", &built).env("TMPDIR", env::temp_dir()).current_dir(&built);
        fuzzer.args(LIMITS).args([format!("-max_total_time={seconds}"), format!("-artifact_prefix={name}-")]);
        let output = fuzzer.arg(corpus).output()?;
        let log = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<_> = log.lines().collect();
        if output.status.success() {
            println!("ok      {name}: {}", lines.last().unwrap_or(&""));
        } else {
            println!("FAILED  {name}:\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
            failures.push(format!("{name} has failed. The input is in {}/{name}-*", built.display()));
        }
    }
    fail_with(&failures)
}

/// Random changes rarely turn a number into the largest one of its type, so each seed also comes with such numbers.
fn add_seeds(seeds: &Path, corpus: &Path) -> Result<(), Failure> {
    fs::create_dir_all(corpus)?;
    for seed in fs::read_dir(seeds)? {
        let seed = seed?;
        let (name, input) = (seed.file_name().to_string_lossy().into_owned(), fs::read(seed.path())?);
        for (number, variant) in with_extreme_numbers(&input).enumerate() {
            fs::write(corpus.join(format!("{name}-{number}")), variant)?;
        }
        fs::write(corpus.join(name), input)?;
    }
    Ok(())
}

/// Replaces one number at a time.
fn with_extreme_numbers(input: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let pieces: Vec<_> = input.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).collect();
    let numbers: Vec<_> = (0..pieces.len()).filter(|at| pieces[*at][0].is_ascii_digit()).collect();
    numbers.into_iter().flat_map(move |at| {
        EXTREMES.map(|extreme| [pieces[..at].concat(), extreme.to_string().into(), pieces[at + 1..].concat()].concat())
    })
}

fn targets() -> Result<Vec<String>, Failure> {
    let files = fs::read_dir(workspace().join("fuzz/targets"))?.flatten();
    let mut names: Vec<_> = files.filter_map(|file| Some(file.path().file_stem()?.to_str()?.to_owned())).collect();
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_of_a_seed_becomes_extreme() {
        let variants: Vec<_> = with_extreme_numbers(b"12 a 3").collect();
        assert_eq!((&*variants[0], &*variants[9]), (&b"0 a 3"[..], &b"12 a 18446744073709551615"[..]));
    }

    #[test]
    fn each_target_is_built_and_has_seeds_and_each_check_has_a_target() {
        let fuzz = workspace().join("fuzz");
        let manifest = fs::read_to_string(fuzz.join("Cargo.toml")).unwrap();
        let mut code = String::new();
        for name in targets().unwrap() {
            assert!(
                manifest.contains(&format!("targets/{name}.rs")) && fuzz.join("seeds").join(&name).is_dir(),
                "{name}"
            );
            code += &fs::read_to_string(fuzz.join(format!("targets/{name}.rs"))).unwrap();
        }
        for folder in fs::read_dir(workspace()).unwrap().flatten() {
            let library = fs::read_to_string(folder.path().join("src/lib.rs")).unwrap_or_default();
            let name = folder.file_name().to_string_lossy().replace('-', "_");
            for check in library.split("::fuzz as ").skip(1).filter_map(|rest| rest.split(';').next()) {
                assert!(code.contains(&format!("{name}::fuzz::{check}(")), "no target calls {check} of {name}");
            }
        }
    }
}
