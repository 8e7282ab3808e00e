//! Running cargo, and anything else, to its end.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::{Failure, workspace};

/// All packages and features, including [`STRESS`].
pub(crate) const EVERYTHING: [&str; 2] = ["--workspace", "--all-features"];
/// The feature of each package that adds its modules for `cargo xtask stress`.
pub(crate) const STRESS: &str = "stress";

/// Selects all packages, and all their features but [`STRESS`].
///
/// Cargo unites the features of the selected packages. Tasks that make this one selection compile each dependency once.
pub(crate) fn everything_but_stress() -> Result<[String; 2], Failure> {
    let mut features = Vec::new();
    for package in packages()? {
        let name = package["name"].as_str().ok_or("a package has no name")?;
        let own = package["features"].as_object().into_iter().flat_map(|features| features.keys());
        features.extend(own.filter(|feature| *feature != STRESS).map(|feature| format!("{name}/{feature}")));
    }
    Ok(["--workspace".to_owned(), format!("--features={}", features.join(","))])
}

/// The cargo that runs us, at the root of the workspace.
pub(crate) fn command(task: &str) -> Command {
    let mut command = other(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()).as_ref());
    command.arg(task);
    command
}

/// A program that runs cargo, at the root of the workspace.
pub(crate) fn other(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(workspace());
    // `cargo run` sets these variables for xtask. The build script of `ring` watches them, and would run again.
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command with our output as its own; anything but success is a failure that names it.
pub(crate) fn run(command: &mut Command) -> Result<(), Failure> {
    let status = command.status().map_err(|e| format!("{}: {e}", line(command)))?;
    if status.success() { Ok(()) } else { Err(format!("{}: {status}", line(command)).into()) }
}

/// Like [`run`], but returns the standard output.
pub(crate) fn output(command: &mut Command) -> Result<String, Failure> {
    let output = command.stderr(Stdio::inherit()).output().map_err(|e| format!("{}: {e}", line(command)))?;
    if !output.status.success() {
        return Err(format!("{}: {}", line(command), output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// `cargo test` from a line such as `TASKLOCK_SCALE=5 cargo test -p tasklock-record`. Spaces separate its words.
pub(crate) fn from_line(line: &str) -> Result<Command, Failure> {
    let (variables, arguments) =
        line.split_once("cargo test ").ok_or_else(|| format!("no `cargo test` in {line:?}"))?;
    let mut command = command("test");
    command.envs(variables.split_whitespace().filter_map(|variable| variable.split_once('=')));
    command.args(arguments.split_whitespace());
    Ok(command)
}

/// The metadata of all members of the workspace.
pub(crate) fn packages() -> Result<Vec<Value>, Failure> {
    let metadata = output(command("metadata").args(["--no-deps", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    Ok(metadata["packages"].as_array().ok_or("cargo lists no packages")?.clone())
}

/// The metadata of the crates that people depend on.
pub(crate) fn published_packages() -> Result<Vec<Value>, Failure> {
    Ok(packages()?.into_iter().filter(|package| package["publish"].is_null()).collect())
}

/// A program that cargo has built.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Artifact {
    pub(crate) name: String,
    pub(crate) executable: PathBuf,
    pub(crate) manifest: PathBuf,
    pub(crate) package: String,
    pub(crate) is_test: bool,
    pub(crate) is_example: bool,
}

/// Runs a task that builds, and returns its programs in the order of their packages.
pub(crate) fn artifacts(build: &mut Command) -> Result<Vec<Artifact>, Failure> {
    let messages = output(build.arg("--message-format=json-render-diagnostics"))?;
    let mut programs: Vec<Artifact> = messages.lines().filter_map(artifact).collect();
    programs.sort_by(|a, b| (&a.package, &a.name).cmp(&(&b.package, &b.name)));
    Ok(programs)
}

fn artifact(message: &str) -> Option<Artifact> {
    let message: Value = serde_json::from_str(message).ok()?;
    // An ID is `path#name@version`, or `path#version` if the folder has the name of the package.
    let (path, rest) = message["package_id"].as_str()?.rsplit_once('#')?;
    Some(Artifact {
        name: message["target"]["name"].as_str()?.to_owned(),
        executable: message["executable"].as_str()?.into(),
        manifest: message["manifest_path"].as_str()?.into(),
        package: rest.split_once('@').map(|(name, _)| name).or(path.rsplit('/').next())?.to_owned(),
        is_test: message["profile"]["test"] == true,
        is_example: message["target"]["kind"][0] == "example",
    })
}

/// The command as one would type it.
pub(crate) fn line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Builds the program `tasklock`. With an example, cargo also unites the features of dev-dependencies, as it does for the tests.
pub(crate) fn build_command() -> Result<(), Failure> {
    run(command("build").args(everything_but_stress()?).args(["--bin", "tasklock", "--example", "quickstart"]))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_the_command() {
        let failure = run(Command::new("false").arg("x")).unwrap_err().to_string();
        assert!(failure.starts_with("false x: "), "{failure}");
    }

    #[test]
    fn programs_are_read_from_messages() {
        let message = |id: &str, executable: Value| {
            let target = serde_json::json!({ "kind": ["example"], "name": "quickstart" });
            let all = serde_json::json!({ "package_id": id, "manifest_path": "m", "target": target, "executable": executable });
            artifact(&all.to_string())
        };
        let example = message("path+file:///t/examples#ours@0.1.0", "/t/quickstart".into()).unwrap();
        assert!(example.is_example && !example.is_test && example.package == "ours", "{example:?}");
        assert_eq!(message("path+file:///t/xtask#0.1.0", "/t/x".into()).unwrap().package, "xtask");
        assert_eq!(message("path+file:///t/xtask#0.1.0", Value::Null), None);
    }

    #[test]
    fn a_missing_program_is_a_failure() {
        let failure = run(&mut Command::new("tasklock-no-such-program")).unwrap_err().to_string();
        assert!(failure.starts_with("tasklock-no-such-program: "), "{failure}");
    }
}
