//! The parts of the tests. A part builds less than the whole workspace, and needs only its own servers.
//!
//! With fewer packages, the dependencies get other features, so cargo compiles many of them again. Therefore a part with
//! large dependencies selects the whole workspace once that has been built, and names only its own programs.

use std::{fs, path::PathBuf, process::Command};

use crate::{
    Failure,
    cargo::{self, Artifact},
    target, workspace,
};

#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    /// Packages and features, as arguments of cargo.
    selection: &'static str,
    /// The test programs besides that of a store, as arguments of cargo. Empty for all of them.
    targets: &'static str,
    /// Whether it selects the whole workspace once that has been built. A part without a driver does not, because each
    /// edit of the core would then rebuild all backends. Nor does `cli`, which tests its advice for a missing feature.
    shares_full_build: bool,
    /// Whether it has a test program of its name in `tests/tests/stores`. Those programs start the CLI and `quickstart`.
    is_store: bool,
    /// The other test programs that start servers.
    with_servers: &'static [&'static str],
    pub(crate) programs: &'static [&'static str],
    /// Whether its tests create namespaces.
    pub(super) namespaces: bool,
    pub(super) doctests: bool,
    /// Whether the examples run.
    pub(super) examples: bool,
}

pub(super) const ALL: Part = Part { doctests: true, examples: true, ..Part::new("all", EVERYTHING) };
/// The selection of a part that needs the whole workspace.
const EVERYTHING: &str = "";
/// The programs that the tests of stores start, as arguments of cargo.
pub(crate) const STARTED_BY_STORES: [&str; 6] = ["--bin", "tasklock", "--bin", "worker", "--example", "quickstart"];

pub(super) const PARTS: &[Part] = &[
    Part {
        targets: "--lib --test behaviour",
        ..Part::new(
            "core",
            "-p tasklock-core -p tasklock-connect -p tasklock -p tasklock-tests -F tasklock/axum,tasklock/metrics,tasklock-tests/cron,tasklock-tests/slow",
        )
    },
    Part { doctests: true, ..Part::new("macros", "-p tasklock-macros -p tasklock-tests-macros -F slow") },
    Part { targets: "--test layer", shares_full_build: true, ..Part::new("tower", "-p tasklock-tests-tower") },
    Part::store("local", "-p tasklock-local", &[]),
    Part::store("redis", "-p tasklock-redis -F redis", &["redis-server", "openssl", "luacheck", "shellcheck"]),
    Part::store("postgres", "-p tasklock-postgres -F postgres", &["postgres", "pgbouncer", "pgpool", "openssl"]),
    Part {
        targets: "--lib --test groups",
        ..Part::store("dynamodb", "-p tasklock-aws -p tasklock-dynamo -F dynamodb", &[])
    },
    Part::store("rabbitmq", "-p tasklock-rabbitmq -F rabbitmq", &["rabbitmq-server", "openssl"]),
    Part::new("record", "-p tasklock-record --all-features"),
    Part::store(
        "kubernetes",
        "-p tasklock-kubernetes -F kubernetes",
        &["kube-apiserver", "kube-scheduler", "etcd", "openssl"],
    ),
    Part::store("s3", "-p tasklock-s3 -F s3", &["minio", "openssl"]),
    Part::store("mysql", "-p tasklock-mysql -F mysql", &["mariadbd", "mariadb", "openssl"]),
    Part {
        namespaces: true,
        ..Part::store("etcd", "-p tasklock-etcd -F etcd", &["etcd", "etcdctl", "openssl", "curl"])
    },
    Part {
        programs: &["redis-server", "postgres", "kill", "systemd-analyze", "fish", "zsh", "shellcheck"],
        with_servers: &["command"],
        namespaces: true,
        ..Part::new("cli", "-p tasklock-cli -F server-tests")
    },
    Part {
        programs: &["redis-server", "postgres", "curl", "kill", "script", "prometheus", "promtool"],
        targets: "--test suite --test recipes --test axum --example custom_backend",
        shares_full_build: true,
        with_servers: &["suite", "recipes", "axum"],
        examples: true,
        ..Part::new(
            "examples",
            "-p tasklock-examples -p tasklock-example-jobs -p tasklock-example-service -F redis-tests,postgres-tests,otel-tests,cron",
        )
    },
    Part { doctests: true, ..Part::new("docs", EVERYTHING) },
    Part::new("tools", "-p tasklock-simulator -p tasklock-measuring -p tasklock-tests-repository -p xtask"),
];

impl Part {
    const fn new(name: &'static str, selection: &'static str) -> Self {
        Part {
            name,
            selection,
            targets: "",
            shares_full_build: false,
            is_store: false,
            with_servers: &[],
            programs: &[],
            namespaces: false,
            doctests: false,
            examples: false,
        }
    }

    const fn store(name: &'static str, selection: &'static str, programs: &'static [&'static str]) -> Self {
        Part { targets: "--lib", is_store: true, shares_full_build: true, programs, ..Part::new(name, selection) }
    }

    pub(super) fn is_all(&self) -> bool {
        self.name == ALL.name
    }

    /// Returns whether this test program needs the servers of this part.
    pub(super) fn serves(&self, program: &str) -> bool {
        self.with_servers.contains(&program) || self.is_store && self.name == program
    }

    /// Returns the test programs, as arguments of cargo.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &'static str> {
        let store = self.is_store.then_some(["--test", self.name]);
        self.targets.split_whitespace().chain(store.into_iter().flatten())
    }

    /// Each task has the same selection, so that cargo compiles each dependency once.
    pub(super) fn cargo(&self, task: &str) -> Result<Command, Failure> {
        let mut command = cargo::command(task);
        if self.selection == EVERYTHING || self.shares_full_build && has_full_build() {
            command.args(cargo::everything_but_stress()?);
        } else {
            command.args(self.packages());
        }
        Ok(command)
    }

    fn has_package(&self, package: &str) -> bool {
        self.selection == EVERYTHING || self.packages().any(|word| word == package)
    }

    /// Returns the packages and features, as arguments of cargo.
    pub(crate) fn packages(&self) -> impl Iterator<Item = &'static str> {
        let harness =
            self.is_store.then_some("-p tasklock-tests -p tasklock-cli -p tasklock-examples -F tasklock-tests/cli");
        [self.selection].into_iter().chain(harness).flat_map(str::split_whitespace)
    }

    /// Returns the test programs and the examples.
    pub(super) fn build(&self) -> Result<Vec<Artifact>, Failure> {
        if self.name == "docs" {
            return Ok(Vec::new());
        }
        let mut built = cargo::artifacts(self.cargo("test")?.arg("--no-run").args(self.targets()))?;
        if self.examples && !self.targets.is_empty() {
            built.extend(cargo::artifacts(self.cargo("build")?.arg("--examples"))?);
        }
        built.retain(|program| self.has_package(&program.package));
        if self.is_store || self.selection == EVERYTHING {
            // This also lists the sources of each program, by which the tests notice an old one.
            cargo::run(self.cargo("build")?.args(STARTED_BY_STORES))?;
        }
        if self.is_all() {
            fs::copy(workspace().join("Cargo.lock"), full_build_marker()?)?;
        }
        Ok(built)
    }
}

/// Returns the names of the test programs of stores.
pub(crate) fn stores() -> impl Iterator<Item = &'static str> {
    PARTS.iter().filter(|part| part.is_store).map(|part| part.name)
}

pub(crate) fn is_store(program: &str) -> bool {
    stores().any(|store| store == program)
}

/// Whether the tests of the whole workspace have been built with the present dependencies.
fn has_full_build() -> bool {
    let built = full_build_marker().ok().and_then(|marker| fs::read(marker).ok());
    built.is_some() && built == fs::read(workspace().join("Cargo.lock")).ok()
}

/// A copy of the `Cargo.lock` of the last full build.
fn full_build_marker() -> Result<PathBuf, Failure> {
    Ok(target()?.join("debug/all-tests-built"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{USAGE, programs};

    fn read(file: &str) -> String {
        fs::read_to_string(workspace().join(file)).unwrap()
    }

    #[test]
    fn each_part_is_documented_and_hosted_and_needs_known_programs() {
        let (guide, workflow) = (read("tests/README.md"), read(".github/workflows/ci.yml"));
        for part in PARTS {
            assert!(USAGE.contains(part.name) && guide.contains(&format!("| `{}` |", part.name)), "{part:?}");
            assert!(workflow.contains(&format!("- {}\n", part.name)), "{part:?}");
            assert!(part.programs.iter().all(|name| programs::all().contains(name)), "{part:?}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn each_test_program_is_in_a_part() {
        for package in cargo::packages().unwrap() {
            for program in package["targets"].as_array().unwrap().iter().filter(|program| program["test"] == true) {
                let argument = match program["kind"][0].as_str().unwrap() {
                    kind @ ("bin" | "test" | "example") => format!("--{kind} {}", program["name"].as_str().unwrap()),
                    _ => "--lib".to_owned(),
                };
                let runs_it = |part: &Part| {
                    let targets = part.targets().collect::<Vec<_>>().join(" ");
                    let is_named = targets.is_empty() || targets.contains(&argument);
                    is_named && part.packages().any(|word| package["name"] == word)
                };
                assert!(PARTS.iter().any(runs_it), "{} {argument}", package["name"]);
            }
        }
    }

    #[test]
    fn each_folder_of_a_store_is_a_part() {
        for folder in fs::read_dir(workspace().join("tests/tests/stores")).unwrap() {
            let name = folder.unwrap().file_name().into_string().unwrap();
            assert!(is_store(&name), "{name}");
        }
    }
}
