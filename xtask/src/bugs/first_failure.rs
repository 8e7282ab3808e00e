//! Runs tests only until the first one fails.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Command, Stdio},
};

use super::strays::Descendants;
use crate::{Failure, cargo};

/// Returns the name of the first failed test, or `None` if all tests pass. The standard error goes into the file `log`.
///
/// It is an error if the command fails without a failed test. A bug that does not compile proves nothing.
pub(super) fn run(tests: &mut Command, log: &Path) -> Result<Option<String>, Failure> {
    let descendants = Descendants::of(tests);
    let mut child = tests.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(log)?).spawn()?;
    let mut results = String::new();
    for line in BufReader::new(child.stdout.take().ok_or("the tests have no output")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        if let Some(test) = line.strip_prefix("test ").and_then(|rest| rest.strip_suffix(" ... FAILED")) {
            descendants.kill()?;
            child.wait()?;
            return Ok(Some(test.to_owned()));
        }
        results += &line;
        results.push('\n');
    }
    let status = child.wait()?;
    descendants.kill()?;
    if status.success() {
        return Ok(None);
    }
    let errors = fs::read(log)?;
    Err(format!("{}\n{}{results}", cargo::line(tests), String::from_utf8_lossy(&errors)).into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{env, process, thread};

    use super::*;

    fn run_script(script: &str) -> Result<Option<String>, Failure> {
        let log = env::temp_dir().join(format!("tasklock-xtask-bug-{}-{:?}", process::id(), thread::current().id()));
        let outcome = run(Command::new("sh").args(["-c", script]), &log);
        fs::remove_file(log).expect("a log");
        outcome
    }

    #[test]
    fn no_test_runs_after_a_failed_one() {
        let trace = env::temp_dir().join(format!("tasklock-xtask-later-test-{}", process::id()));
        let script = format!("echo test a ... ok; echo test b ... FAILED; sleep 60 && touch {}", trace.display());
        assert_eq!(run_script(&script).unwrap().as_deref(), Some("b"));
        assert!(!trace.exists());
    }

    #[test]
    fn only_a_failed_test_finds_a_bug() {
        assert_eq!(run_script("echo test a ... ok").unwrap(), None);
        let failure = run_script("echo error $((6 * 7)) >&2; exit 101").unwrap_err().to_string();
        assert!(failure.contains("error 42"), "{failure}");
    }
}
