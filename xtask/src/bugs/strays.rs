//! Ends a test program, and the processes that it leaves behind.
//!
//! A bug in the supervisor lets a script escape from its process group. Such a script would poll for ever, and slow all
//! later tests.

use std::{
    fs, io,
    process::{self, Command},
    thread,
    time::{Duration, Instant},
};

/// The descendants of a command inherit this variable. A process that clears its environment is not found.
const VARIABLE: &str = "TASKLOCK_XTASK_RUN";

/// How long other process groups may outlive the test program. The guard of a server removes its folder in that time.
const GRACE: Duration = Duration::from_secs(2);

/// A command and all its descendants.
pub(super) struct Descendants {
    /// The entry that they have in their environment.
    entry: String,
}

impl Descendants {
    /// Marks a command that has not started yet.
    pub(super) fn of(command: &mut Command) -> Self {
        let run = format!("{}-{}", process::id(), fastrand::u64(..));
        command.env(VARIABLE, &run);
        Descendants { entry: format!("{VARIABLE}={run}") }
    }

    /// Kills the processes in our own process group at once, and all others after [`GRACE`].
    pub(super) fn kill(&self) -> io::Result<()> {
        let own_group = process_group("self");
        let start = Instant::now();
        // A process may start another one before the signal arrives.
        loop {
            let mut ids = self.living()?;
            if ids.is_empty() {
                return Ok(());
            }
            ids.retain(|id| start.elapsed() >= GRACE || process_group(id) == own_group);
            // The status is a failure if one of them has just ended, or if there is none.
            Command::new("sh").args(["-c", "kill -KILL \"$@\"", "sh"]).args(ids).output()?;
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn living(&self) -> io::Result<Vec<String>> {
        let has_entry = |id: &String| {
            let environment = fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
            environment.split(|byte| *byte == 0).any(|found| found == self.entry.as_bytes())
        };
        let names = fs::read_dir("/proc")?.flatten().filter_map(|folder| folder.file_name().into_string().ok());
        Ok(names.filter(|name| name.parse::<u32>().is_ok()).filter(has_entry).collect())
    }
}

fn process_group(id: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    // The program's name is followed by its state, its parent and its group.
    let (_, fields) = status.rsplit_once(") ")?;
    fields.split(' ').nth(2).map(str::to_owned)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Stdio;

    use super::*;

    #[test]
    fn a_script_in_another_session_ends_and_other_processes_stay() {
        let mut other = Command::new("cat").env(VARIABLE, "other").stdin(Stdio::piped()).spawn().unwrap();
        let script = "echo $$; exec > /dev/null 2>&1; for _ in $(seq 100); do sleep 1; done";
        let mut command = Command::new("setsid");
        let descendants = Descendants::of(command.args(["--fork", "sh", "-c", script]));
        let output = command.output().unwrap();

        descendants.kill().unwrap();

        let stray: u32 = String::from_utf8(output.stdout).unwrap().trim().parse().unwrap();
        // A zombie has no arguments.
        assert_eq!(fs::read_to_string(format!("/proc/{stray}/cmdline")).unwrap_or_default(), "");
        drop(other.stdin.take());
        assert!(other.wait().unwrap().success());
    }
}
