//! Runs test programs side by side.

use std::{
    env,
    fs::{self, File},
    io::{self, Write as _},
    process::{self, Command, Stdio},
    thread,
    time::Instant,
};

use crate::Failure;

#[derive(Debug)]
pub(super) struct Job {
    name: String,
    command: Command,
}

#[derive(Debug)]
struct Outcome {
    passed: bool,
    /// The line for the summary.
    line: String,
}

impl Job {
    pub(super) fn new(name: impl Into<String>, command: Command) -> Self {
        Job { name: name.into(), command }
    }

    /// Without a log, the job writes to our own output.
    fn run(mut self, log: Option<&File>) -> io::Result<Outcome> {
        let (start, title) = (Instant::now(), format!("\n-- {}\n", self.name));
        match log {
            Some(mut log) => {
                log.write_all(title.as_bytes())?;
                self.command.stdout(log.try_clone()?).stderr(log.try_clone()?);
            }
            None => print!("{title}"),
        }
        let passed = self.command.stdin(Stdio::null()).status()?.success();
        let result = if passed { "ok" } else { "FAILED" };
        Ok(Outcome { passed, line: format!("{result:<6} {:>4} s  {}", start.elapsed().as_secs(), self.name) })
    }
}

/// The first job mostly waits for servers. The others run beside it, one after the other, and their output follows its output.
pub(super) fn run(jobs: Vec<Job>) -> Result<(), Failure> {
    let path = env::temp_dir().join(format!("tasklock-xtask-{}", process::id()));
    let log = File::options().create_new(true).read(true).write(true).open(&path)?;
    fs::remove_file(path)?;
    let mut jobs = jobs.into_iter();
    let first = jobs.next().ok_or("there is no test program")?;
    let (first, others) = thread::scope(|scope| {
        let others = scope.spawn(|| jobs.map(|job| job.run(Some(&log))).collect::<Vec<_>>());
        (first.run(None), others.join())
    });
    io::Seek::rewind(&mut &log)?;
    io::copy(&mut &log, &mut io::stdout())?;

    let others = others.map_err(|_| "a thread of xtask has panicked")?;
    let mut outcomes = [first].into_iter().chain(others).collect::<io::Result<Vec<_>>>()?;
    outcomes.sort_by_key(|outcome| !outcome.passed);
    println!();
    outcomes.iter().for_each(|outcome| println!("{}", outcome.line));
    match outcomes.iter().filter(|outcome| !outcome.passed).count() {
        0 => Ok(()),
        failed => Err(format!("{failed} of {} test programs have failed", outcomes.len()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_failing_job_fails_the_run() {
        let run = |programs: [&str; 3]| run(programs.map(|program| Job::new(program, Command::new(program))).into());
        assert!(run(["true"; 3]).is_ok());
        for programs in [["false", "true", "true"], ["true", "false", "true"]] {
            assert_eq!(run(programs).unwrap_err().to_string(), "1 of 3 test programs have failed");
        }
    }
}
