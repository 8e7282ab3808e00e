//! `cargo xtask test`: the tests of all parts, or of one.

use std::{env, fs, process::Command, thread::available_parallelism};

use crate::{Failure, cargo, examples, programs, simulate, workspace};

/// Tests that run without the servers of other parts.
#[derive(Debug)]
struct Part {
    name: &'static str,
    /// Arguments of `cargo test`.
    selection: &'static str,
    programs: &'static [&'static str],
    /// Files, sockets and Redis share the test program `stores`. Its modules that begin with these texts are skipped.
    skipped: &'static [&'static str],
}

/// The folders of the two test programs that several parts share.
const STORES: &str = "tests/tests/stores";
const RECORDS: &str = "tests/records/tests/suite";

const PARTS: &[Part] = &[
    Part {
        name: "core",
        selection: "-p tasklock-core -p tasklock -p tasklock-tests --features tasklock/axum --lib --test behaviour",
        programs: &[],
        skipped: &[],
    },
    Part { name: "macros", selection: "-p tasklock-macros -p tasklock-tests-macros", programs: &[], skipped: &[] },
    Part {
        name: "local",
        selection: "-p tasklock-local -p tasklock-tests --lib --test stores",
        programs: &[],
        skipped: &["redis_", "quorum_", "tls_certificates"],
    },
    Part {
        name: "redis",
        selection: "-p tasklock-redis -p tasklock-tests --lib --test stores",
        programs: &["redis-server", "openssl", "luacheck"],
        skipped: &["file_", "local_", "socket_"],
    },
    Part {
        name: "postgres",
        selection: "-p tasklock-postgres -p tasklock-tests-postgres",
        programs: &["postgres", "pgbouncer", "openssl"],
        skipped: &[],
    },
    Part { name: "dynamodb", selection: "-p tasklock-dynamo -p tasklock-tests-dynamodb", programs: &[], skipped: &[] },
    Part {
        name: "rabbitmq",
        selection: "-p tasklock-rabbitmq -p tasklock-tests-rabbitmq",
        programs: &["rabbitmq-server", "openssl"],
        skipped: &[],
    },
    Part { name: "record", selection: "-p tasklock-record --all-features", programs: &[], skipped: &[] },
    Part {
        name: "kubernetes",
        selection: "-p tasklock-kubernetes -p tasklock-tests-records --features tasklock-tests-records/kubernetes",
        programs: &["kube-apiserver", "kube-scheduler", "etcd", "openssl"],
        skipped: &[],
    },
    Part {
        name: "s3",
        selection: "-p tasklock-s3 -p tasklock-tests-records --features tasklock-tests-records/s3",
        programs: &["minio", "openssl"],
        skipped: &[],
    },
    Part {
        name: "mysql",
        selection: "-p tasklock-mysql -p tasklock-tests-records --features tasklock-tests-records/mysql",
        programs: &["mariadbd", "mariadb", "openssl"],
        skipped: &[],
    },
    Part {
        name: "etcd",
        selection: "-p tasklock-etcd -p tasklock-tests-records --features tasklock-tests-records/etcd",
        programs: &["etcd", "etcdctl", "openssl"],
        skipped: &[],
    },
    Part { name: "cli", selection: "-p tasklock-cli", programs: &["redis-server", "postgres"], skipped: &[] },
    Part {
        name: "examples",
        selection: "-p tasklock-examples -p tasklock-example-jobs -p tasklock-example-service \
                    --features redis-tests,postgres-tests,cron",
        programs: &["redis-server", "postgres"],
        skipped: &[],
    },
];

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    match PARTS.iter().find(|part| arguments.first().is_some_and(|first| first == part.name)) {
        Some(part) => {
            programs::ensure(part.programs)?;
            cargo::run(command()?.args(part.arguments(&arguments[1..])?))
        }
        None => all(arguments),
    }
}

/// The tests come last, so that what a reader sees at the end is their result.
fn all(arguments: &[String]) -> Result<(), Failure> {
    let missing = programs::out_of_reach();
    let needed: Vec<&str> = programs::all().into_iter().filter(|name| !missing.contains(name)).collect();
    programs::ensure(&needed)?;
    examples::run()?;
    simulate::test()?;
    let left_out = parts_that_need(&missing);
    let arguments = skipping(arguments, RECORDS, &left_out)?;
    let tested = cargo::run(command()?.args(cargo::EVERYTHING).args(arguments));
    if !left_out.is_empty() {
        eprintln!("\n{}", not_run(&left_out, &missing));
    }
    tested
}

fn parts_that_need(programs: &[&str]) -> Vec<&'static str> {
    let parts = PARTS.iter().filter(|part| part.programs.iter().any(|name| programs.contains(name)));
    parts.map(|part| part.name).collect()
}

fn not_run(parts: &[&str], missing: &[&str]) -> String {
    let commands: Vec<String> = parts.iter().map(|part| format!("`cargo xtask test {part}`")).collect();
    format!(
        "NOT RUN: the tests of {} on real servers. These programs are missing: {}.\n\
         Install micromamba, which gets them from conda-forge, or put them into PATH. Then run {}.",
        parts.join(" and "),
        missing.join(", "),
        commands.join(" and "),
    )
}

/// Adds `--skip` for each module in this folder whose name has one of these beginnings. A second filter would add tests to those
/// that the user selects.
fn skipping(of_the_user: &[String], folder: &str, beginnings: &[&str]) -> Result<Vec<String>, Failure> {
    let mut arguments = of_the_user.to_vec();
    if !arguments.iter().any(|word| word == "--") {
        arguments.push("--".into());
    }
    for file in fs::read_dir(workspace().join(folder))? {
        let file = file?.file_name().to_string_lossy().into_owned();
        let Some(module) = file.strip_suffix(".rs") else { continue };
        if beginnings.iter().any(|beginning| module.starts_with(beginning)) {
            arguments.extend(["--skip".into(), format!("{module}::")]);
        }
    }
    Ok(arguments)
}

/// `cargo test`, without a selection of packages.
pub(crate) fn command() -> Result<Command, Failure> {
    let mut tests = cargo::command("test");
    // Most of the long ones wait for servers that fail over.
    if env::var_os("RUST_TEST_THREADS").is_none() {
        tests.env("RUST_TEST_THREADS", (2 * available_parallelism()?.get()).to_string());
    }
    tests.arg("--no-fail-fast");
    Ok(tests)
}

impl Part {
    fn arguments(&self, of_the_user: &[String]) -> Result<Vec<String>, Failure> {
        let selection = self.selection.split(' ').map(Into::into);
        Ok(selection.chain(skipping(of_the_user, STORES, self.skipped)?).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::USAGE;

    #[test]
    fn a_part_keeps_the_arguments_of_the_user() {
        let redis = PARTS.iter().find(|part| part.name == "redis").unwrap();
        let line =
            |words: &[&str]| redis.arguments(&words.iter().map(|&w| w.into()).collect::<Vec<_>>()).unwrap().join(" ");
        assert!(line(&["pools"]).contains("--test stores pools -- --skip "));
        assert!(line(&["--", "--nocapture"]).contains("--test stores -- --nocapture --skip "));
        assert!(line(&[]).contains("--skip file_loss::") && !line(&[]).contains("--skip redis_"));
    }

    #[test]
    fn without_conda_forge_two_parts_are_left_out_and_named() {
        let missing = ["kube-apiserver", "minio"];
        let parts = parts_that_need(&missing);
        let line = skipping(&[], RECORDS, &parts).unwrap().join(" ");
        assert!(line.contains("--skip kubernetes::") && line.contains("--skip s3::"), "{line}");
        assert!(!line.contains("etcd") && !line.contains("mysql"), "{line}");
        assert!(not_run(&parts, &missing).ends_with("run `cargo xtask test kubernetes` and `cargo xtask test s3`."));
    }

    #[test]
    fn each_part_is_documented_and_needs_known_programs() {
        let guide = fs::read_to_string(workspace().join("CONTRIBUTING.md")).unwrap();
        for part in PARTS {
            assert!(USAGE.contains(part.name) && guide.contains(&format!("| `{}` |", part.name)), "{part:?}");
            assert!(part.programs.iter().all(|name| programs::all().contains(name)), "{part:?}");
        }
    }
}
