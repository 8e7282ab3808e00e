//! `cargo xtask stress versions`: the tests of stores on other versions of their servers than Debian has.

use std::{ffi::OsStr, fs, path::Path};

use crate::{Failure, cargo, programs, target, test};

struct Version {
    /// A package of conda-forge. Without a number, it is the newest version.
    package: &'static str,
    /// The test program of its store.
    program: &'static str,
    /// Tests in that program. A name that ends with `::` stands for the tests of that module, without its submodules.
    tests: &'static [&'static str],
    /// A variable that tells the fixture which server it has.
    variable: Option<&'static str>,
}

const REDIS_TESTS: &[&str] = &[
    "shared::the_suite_passes",
    "shared::doctor_finds_that_locks_work",
    "shared::lost_replies_leave_no_lease_behind",
    "ended_waits::",
    "faults::",
    "full::",
    "input::",
    "logins::",
    "quarantine::evictions::",
    "quarantine::failovers::",
    "quarantine::healthy::",
    "quarantine::restarts::",
    "restricted::",
    "replicas::the_suite_passes",
    "replicas::answers::",
    "replicas::outages::",
    "cluster::failover::",
    "quorum::faults::",
];

const VERSIONS: [Version; 6] = [
    Version {
        package: "mysql-server",
        program: "mysql",
        tests: &["shared::the_suite_passes", "the_adapter_passes_its_suite", "shared::doctor_finds_that_locks_work"],
        variable: Some("TASKLOCK_TEST_MYSQL"),
    },
    Version {
        package: "postgresql",
        program: "postgres",
        tests: &[
            "shared::the_suite_passes",
            "shared::doctor_finds_that_locks_work",
            "shared::lost_replies_leave_no_lease_behind",
            "connections::",
            "failover::",
            "faults::",
            "growth::",
            "notifications::",
            "setup::",
            "stalls::long::",
        ],
        variable: None,
    },
    Version { package: "redis-server", program: "redis", tests: REDIS_TESTS, variable: None },
    // The package also has the server under the name `redis-server`.
    Version { package: "valkey-server", program: "redis", tests: REDIS_TESTS, variable: None },
    Version {
        package: "seaweedfs=4.09",
        program: "s3",
        tests: &["versions::an_unsafe_seaweedfs_is_rejected_and_fails_the_race"],
        variable: None,
    },
    Version {
        package: "seaweedfs",
        program: "s3",
        tests: &["versions::a_repaired_seaweedfs_passes_the_race_and_the_suite"],
        variable: None,
    },
];

/// The filters select packages by a part of their names.
pub(crate) fn run(filters: &[String]) -> Result<(), Failure> {
    let is_selected = |version: &&Version| filters.is_empty() || filters.iter().any(|it| version.package.contains(it));
    let versions: Vec<_> = VERSIONS.iter().filter(is_selected).collect();
    if versions.is_empty() {
        return Err(format!("no package matches {filters:?}").into());
    }
    // The fixtures also need the client of MariaDB, and the user that Debian's PostgreSQL creates.
    programs::ensure(&["mariadb", "openssl", "pgbouncer", "postgres"])?;
    let mut build = cargo::command("build");
    build.args(cargo::EVERYTHING).args(test::STARTED_BY_STORES);
    let built = cargo::artifacts(build.args(versions.iter().flat_map(|version| ["--test", version.program])))?;
    let failed = |version: &Version| Some(format!("{}: {}", version.package, version.test(&built).err()?));
    let failures: Vec<_> = versions.into_iter().filter_map(failed).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

impl Version {
    fn test(&self, built: &[cargo::Artifact]) -> Result<(), Failure> {
        let program = built.iter().find(|program| program.is_test && program.name == self.program);
        let program = program.ok_or("cargo has built no tests")?;
        let name = self.package.split('=').next().unwrap_or_default();
        // Installed anew each time, so that the newest version stays the newest.
        let prefix = target()?.join("versions");
        if prefix.exists() {
            fs::remove_dir_all(&prefix)?;
        }
        programs::install_from_conda(&prefix, &[self.package])?;
        println!("\n{}", installed(&prefix, name)?);

        let mut selection = test::list(program, &[])?;
        selection.retain(|test| self.tests.iter().any(|name| selects(name, test)));
        if let Some(name) = self.tests.iter().find(|name| !selection.iter().any(|test| selects(name, test))) {
            return Err(format!("no test matches {name}").into());
        }
        let mut tests = test::command(program);
        tests.env("TASKLOCK_TEST_PROGRAMS", prefix.join("bin"));
        cargo::run(tests.envs(self.variable.map(|variable| (variable, "1"))).arg("--exact").args(selection))
    }
}

fn selects(name: &str, test: &str) -> bool {
    match test.strip_prefix(name) {
        Some(rest) if name.ends_with("::") => !rest.contains("::"),
        rest => rest == Some(""),
    }
}

/// Returns name, version and build of a package, such as `postgresql-18.6-hcb5e64f_3`.
fn installed(prefix: &Path, name: &str) -> Result<String, Failure> {
    let files = fs::read_dir(prefix.join("conda-meta"))?.flatten().map(|entry| entry.path());
    let mut packages = files.filter_map(|file| file.file_stem().and_then(OsStr::to_str).map(str::to_owned));
    Ok(packages.find(|package| package.starts_with(name)).ok_or(format!("micromamba has not installed {name}"))?)
}
