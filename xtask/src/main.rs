//! Tasks of this repository: `cargo xtask <task>`.

mod api;
mod book;
mod bugs;
mod cargo;
mod compile_cost;
mod dist;
mod doc;
mod examples;
mod programs;
mod releases;
mod simulate;
mod stress;
mod test;
mod upgrade;
mod versions;

use std::{
    env,
    error::Error,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

type Failure = Box<dyn Error>;

const USAGE: &str = "\
usage: cargo xtask <task>

  test           installs the programs the tests need, and runs the tests of all
                 parts, and the examples that end by themselves; names the parts
                 that this machine cannot run, and fails for them if CI is set;
                 --after-cargo-test leaves out the tests that plain cargo test runs
  test PART      runs the tests of one part, and needs only its servers: core,
                 macros, tower, local, redis, postgres, dynamodb, rabbitmq, record,
                 kubernetes, s3, mysql, etcd, cli, examples, docs, tools, or all;
                 further arguments go to each test program, and --no-run only builds
  stress         runs the long scenarios, traffic spikes, the table of defaults, random
                 tests with fresh seeds, clusters that split, the seeded bugs, the clients
                 of all releases, the newest servers, the fuzzers and the packages
  stress release runs the parts that each release must pass, and lists their results
  stress PART    runs one of these: long, load, defaults, random, partitions, bugs, upgrade,
                 tolerance, macros, alone, fresh, platforms, versions, recipes, fuzz or dist;
                 a further argument selects tests, bugs, steps, servers or targets by a
                 part of their names
  stress bugs    runs the seeded bugs whose code or tests have changed since the
                 last release, and continues an interrupted run; --all runs all
                 of them again, and --new only the new and changed entries
  servers        installs the programs the tests need, and fails if one is missing
  upgrade        opens the data of each commit in releases.txt, or with --newest of
                 the last one; builds the examples of the last one with the present
                 crates, and runs its clients beside the present ones on every
                 store; further arguments go to the test program
  api [--update] checks that api/public.txt is up to date, and that the changelog
                 names each change since the last release; --update writes the file
  simulate       runs the engine in random worlds, and prints the events before a
                 violation: [--worlds N] [--seed S]; --trace prints all events of
                 the world S
  simulate --mutants [NAME]
                 the same as stress bugs [NAME]
  book           builds the site from docs/ into target/book, and checks all links
                 and anchors; takes mdbook and lychee from PATH or from conda-forge
  doc [--open]   builds the API pages of all stores and features into target/doc
  dist           builds an archive and a .deb of the CLI into target/packages
  ci             everything a change has to pass: .ci/run
  bench          measures tasklock and its peers side by side, prints tables and
                 keeps the figures of each part in target/bench; further arguments
                 go to the harness (--quick, --rounds N, --part NAME, --only TEXT,
                 --names N)
  bench --part compile
                 measures only what #[synchronized] adds to a release build
  bench --render writes the figures that are kept into benches/README.md and
                 README.md, and draws docs/waits.svg";

fn main() -> ExitCode {
    let mut arguments = env::args().skip(1);
    let task = arguments.next();
    let rest: Vec<String> = arguments.collect();
    let done = match task.as_deref() {
        Some("test") => test::run(&rest),
        Some("stress") => stress::run(&rest),
        Some("servers") if rest.is_empty() => programs::ensure(&programs::all()),
        Some("upgrade") => upgrade::run(&rest),
        Some("doc") => doc::run(&rest),
        Some("api") => api::run(&rest),
        Some("simulate") => simulate::run(&rest),
        Some("book") if rest.is_empty() => book::run(),
        Some("dist") if rest.is_empty() => dist::build().map(drop),
        Some("ci") if rest.is_empty() => ci(),
        Some("bench") => bench(&rest),
        Some("help" | "--help" | "-h") => {
            println!("{USAGE}");
            Ok(())
        }
        _ => Err(USAGE.into()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}

fn ci() -> Result<(), Failure> {
    let root = workspace();
    cargo::run(Command::new(root.join(".ci/run")).current_dir(root))
}

fn bench(arguments: &[String]) -> Result<(), Failure> {
    let target = target()?;
    // This part measures builds, so it needs none of the harness.
    let compile = || compile_cost::measure(&target.join("compile-cost"));
    if arguments == ["--part", "compile"] {
        return compile();
    }
    let mut run = cargo::command("run");
    run.args(["--profile", "bench", "--package", "tasklock-benches"]);
    let parts: Vec<&str> = arguments.windows(2).filter(|pair| pair[0] == "--part").map(|pair| &*pair[1]).collect();
    let render = matches!(arguments, [only] if only == "--render");
    // The drivers of these parts take minutes to build.
    let on_request = ["dynamodb", "records"];
    let measures = |name| !render && (parts.contains(&name) || parts.is_empty() && !on_request.contains(&name));
    for feature in on_request.into_iter().filter(|part| measures(part)) {
        run.args(["--features", feature]);
    }
    run.arg("--").arg("--json").arg(target.join("bench")).args(arguments);
    if render {
        run.arg(workspace().join("benches/README.md"));
    }
    for (part, peer) in [
        ("dynamodb", "dynamodb-lock"),
        ("dynamodb", "dlock"),
        ("postgres", "postgres-lock"),
        ("records", "record-peers"),
    ] {
        if measures(part) {
            run.arg(format!("--{peer}")).arg(build_peer(peer, &target)?);
        }
    }
    cargo::run(&mut run)?;
    if arguments.is_empty() { compile() } else { Ok(()) }
}

/// Builds a peer that is kept out of the workspace.
fn build_peer(name: &str, target: &Path) -> Result<PathBuf, Failure> {
    let (folder, built) = (workspace().join("benches").join(name), target.join(name));
    cargo::run(
        cargo::command("build")
            .args(["--release", "--manifest-path"])
            .arg(folder.join("Cargo.toml"))
            .arg("--target-dir")
            .arg(&built),
    )?;
    Ok(built.join(format!("release/tasklock-benches-{name}")))
}

fn workspace() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_owned()
}

/// The target folder in use, wherever the environment or a configuration put it: this program lies in it.
fn target() -> Result<PathBuf, Failure> {
    let program = env::current_exe()?;
    // Cargo promises no depth for tests, but the folder of each profile has `examples`.
    let profile = program.ancestors().find(|folder| folder.join("examples").is_dir());
    Ok(profile.and_then(Path::parent).ok_or("xtask does not run from a target folder")?.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A file that its parent does not name is never compiled, and its tests never run.
    #[test]
    fn every_test_file_belongs_to_a_program() {
        let packages = [
            "tests",
            "tests/macros",
            "tests/repository",
            "tests/tower",
            "tests/upgrade",
            "examples",
            "examples/jobs",
            "examples/service",
            "tasklock-cli",
        ];
        for package in packages {
            let mut programs = files(&workspace().join(package).join("tests"));
            if package == "tests" {
                programs.extend(files(&workspace().join("tests/tests/stores")));
            }
            programs.retain(|program| program.join("main.rs").exists());
            assert!(!programs.is_empty(), "{package} has no test program");
            for program in programs {
                assert_named(&program, &program.join("main.rs"));
            }
        }
    }

    fn assert_named(folder: &Path, parent: &Path) {
        let text = fs::read_to_string(parent).unwrap();
        for file in files(folder).into_iter().filter(|file| file != parent) {
            let name = file.file_stem().unwrap().to_string_lossy();
            assert!(text.contains(&format!("mod {name};\n")), "{} is in no program", file.display());
            if file.is_dir() {
                assert_named(&file, &file.with_extension("rs"));
            }
        }
    }

    fn files(folder: &Path) -> Vec<PathBuf> {
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
    }
}
