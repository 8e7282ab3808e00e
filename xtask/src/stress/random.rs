//! `cargo xtask stress random`: the tests that take `testing::seeds`, with fresh seeds and more of them.

use std::{env, ops::RangeInclusive, time::UNIX_EPOCH};

use crate::{
    Failure, cargo,
    test::{
        self,
        runner::{self, Job},
    },
};

/// A test program with random tests.
struct Program {
    name: &'static str,
    /// How many times as many seeds its tests get as in `cargo xtask test`.
    scale: u64,
    /// The beginnings of their names.
    tests: &'static [&'static str],
}

/// These programs come from the build of `cargo xtask test`.
const UNOPTIMIZED: &str = "--test behaviour --test groups";
/// Optimization saves the simulator more time than it costs, and the record backend shares that build of the core.
const OPTIMIZED: &str =
    "--profile stress -p tasklock-simulator -p tasklock-record --bin tasklock-simulator --lib --test workloads";

/// The first program runs concurrently with the others.
const PROGRAMS: [Program; 5] = [
    Program {
        name: "behaviour",
        // With four seeds, the sweep has each fault at each call.
        scale: 4,
        tests: &[
            "deadlocks::random::",
            "overload::no_admission_leaks",
            "programs::",
            "race::late_lost_and_repeated",
            "schedule_year::no_tick_is_skipped",
            "schedules::random::",
            "shards::random::",
            "sweep::",
            "traffic::during_faults",
        ],
    },
    Program { name: "groups", scale: 8, tests: &["random::", "stamp_worlds::"] },
    Program { name: "tasklock_record", scale: 4, tests: &["tests::simulation::"] },
    Program { name: "tasklock-simulator", scale: 100, tests: &["tests::no_world"] },
    Program { name: "workloads", scale: 100, tests: &["workloads_on_"] },
];

pub(super) fn run(filters: &[String]) -> Result<(), Failure> {
    let seed = first_seed()?;
    let factor = number("TASKLOCK_SCALE", 1..=1_000_000)?.unwrap_or(1);
    let replay = format!("TASKLOCK_SEED={seed} TASKLOCK_SCALE={factor} cargo xtask stress random");
    println!("{replay}");

    let build = |arguments: &str| {
        let mut build = cargo::command("test");
        build.arg("--no-run").args(arguments.split_whitespace());
        build
    };
    let mut built = cargo::artifacts(build(UNOPTIMIZED).args(cargo::everything_but_stress()?))?;
    built.extend(cargo::artifacts(&mut build(OPTIMIZED))?);
    let mut jobs = Vec::new();
    for Program { name, scale, tests } in PROGRAMS {
        let program =
            built.iter().find(|it| it.is_test && it.name == name).ok_or(format!("cargo has not built {name}"))?;
        let mut names = test::list(program, filters)?;
        names.retain(|name| tests.iter().any(|start| name.starts_with(start)));
        let unused = tests.iter().find(|start| !names.iter().any(|name| name.starts_with(**start)));
        if let (Some(start), []) = (unused, filters) {
            return Err(format!("no test of {name} begins with {start}: correct the list in {}", file!()).into());
        }
        if names.is_empty() {
            continue;
        }
        let mut command = test::command(program);
        command.env("TASKLOCK_SEED", seed.to_string()).env("TASKLOCK_SCALE", (scale * factor).to_string());
        command.arg("--exact").args(&names);
        jobs.push(Job::new(format!("{name}: {} tests", names.len()), command));
    }
    if jobs.is_empty() {
        return Err(format!("no random test matches {filters:?}").into());
    }
    runner::run(jobs).map_err(|failure| format!("{failure}. To replay one test: {replay} NAME").into())
}

/// The seed of the variable `TASKLOCK_SEED`, or a fresh one.
pub(super) fn first_seed() -> Result<u64, Failure> {
    Ok(number("TASKLOCK_SEED", 0..=u64::MAX / 2)?.unwrap_or(UNIX_EPOCH.elapsed()?.as_secs() * 1_000_000))
}

/// Outside its range, a number would look like a failure of each test.
pub(super) fn number(variable: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Failure> {
    let Ok(text) = env::var(variable) else { return Ok(None) };
    let wrong = || format!("{variable}={text:?}: write a whole number from {} to {}", range.start(), range.end());
    Ok(Some(text.parse().ok().filter(|number| range.contains(number)).ok_or_else(wrong)?))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::workspace;

    #[test]
    fn each_module_that_takes_seeds_is_listed() {
        let folders = ["tests/tests/behaviour", "tasklock-dynamo/tests/groups", "tasklock-record/src"];
        for (folder, program) in folders.into_iter().zip(PROGRAMS) {
            let mut search = Command::new("grep");
            search.args(["-rl", r"\bseeds("]).current_dir(workspace().join(folder));
            for file in cargo::output(&mut search).unwrap().lines() {
                let module = file.replace('/', "::").replace(".rs", "::");
                let is_listed = |start: &&str| start.starts_with(&module) || module.starts_with(start);
                assert!(program.tests.iter().any(is_listed), "add {module} to `PROGRAMS`");
            }
        }
    }
}
