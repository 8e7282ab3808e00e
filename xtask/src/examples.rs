//! The examples, run as a reader would run them.

use std::{
    path::PathBuf,
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::{Failure, cargo};

/// Examples that serve until they are stopped: built like the others, not run.
const ENDLESS: &[&str] = &["axum"];

/// Longer than any example takes: reaching it means that the example hangs.
const PATIENCE: Duration = Duration::from_secs(120);

/// An example that cargo has built.
#[derive(Debug, PartialEq)]
struct Example {
    name: String,
    program: PathBuf,
}

/// Builds all examples of the workspace and runs those that end by themselves.
pub(crate) fn run() -> Result<(), Failure> {
    let examples = build()?;
    if let Some(unknown) = ENDLESS.iter().find(|name| examples.iter().all(|e| e.name != **name)) {
        return Err(format!("there is no example {unknown}, but it is listed as endless").into());
    }
    for example in &examples {
        if ENDLESS.contains(&example.name.as_str()) {
            println!("example {}: built (it serves until stopped)", example.name);
        } else {
            println!("example {}", example.name);
            example.run()?;
        }
    }
    Ok(())
}

/// Asks cargo, who alone knows which examples there are and where their programs lie.
fn build() -> Result<Vec<Example>, Failure> {
    let mut build = cargo::command("build");
    build.args(cargo::EVERYTHING).args(["--examples", "--message-format=json-render-diagnostics"]);
    let mut examples: Vec<Example> = cargo::output(&mut build)?.lines().filter_map(parse).collect();
    examples.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(examples)
}

/// One line of cargo's messages, if it tells of an example's program.
fn parse(message: &str) -> Option<Example> {
    let message: Value = serde_json::from_str(message).ok()?;
    let (target, program) = (&message["target"], message["executable"].as_str()?);
    (target["kind"][0] == "example")
        .then_some(Example { name: target["name"].as_str()?.to_owned(), program: program.into() })
}

impl Example {
    fn run(&self) -> Result<(), Failure> {
        let mut child = Command::new(&self.program).stdin(Stdio::null()).spawn()?;
        match wait(&mut child)? {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(format!("example {}: {status}", self.name).into()),
            None => {
                child.kill()?;
                child.wait()?;
                Err(format!("example {} has not ended after {PATIENCE:?}", self.name).into())
            }
        }
    }
}

/// How the child ended, or `None` if it has not when patience is over.
fn wait(child: &mut Child) -> Result<Option<ExitStatus>, Failure> {
    let started = Instant::now();
    while started.elapsed() < PATIENCE {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_are_read_from_messages() {
        let message = r#"{"reason":"compiler-artifact","target":{"kind":["example"],"name":"quickstart"},"executable":"/t/debug/examples/quickstart","fresh":true}"#;
        let example = Example { name: "quickstart".into(), program: "/t/debug/examples/quickstart".into() };
        assert_eq!(parse(message), Some(example));
    }

    #[test]
    fn other_messages_are_passed_over() {
        assert_eq!(parse(r#"{"reason":"compiler-artifact","target":{"kind":["lib"]},"executable":null}"#), None);
        assert_eq!(parse(r#"{"reason":"build-finished","success":true}"#), None);
    }

    fn example(program: &str) -> Example {
        Example { name: "it".into(), program: program.into() }
    }

    #[test]
    fn a_failing_example_fails_the_run() {
        assert!(example("true").run().is_ok());
        let failure = example("false").run().unwrap_err().to_string();
        assert!(failure.starts_with("example it: "), "{failure}");
    }
}
