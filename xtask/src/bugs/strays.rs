//! Ends the processes that a failed test leaves behind.
//!
//! A bug in the supervisor lets a script escape from its process group. Such a script would poll for ever, and slow all later tests.

use std::{
    fs, io,
    process::{self, Command, Output},
};

/// The descendants of a command inherit this variable. A process that clears its environment is not found.
const MARK: &str = "TASKLOCK_XTASK_RUN";

/// Runs a command to its end, and then kills what it has started.
pub(super) fn output_without_strays(command: &mut Command) -> io::Result<Output> {
    let run = format!("{}-{}", process::id(), fastrand::u64(..));
    let output = command.env(MARK, &run).output()?;
    let mark = format!("{MARK}={run}");
    // A stray may start another process before the signal arrives.
    loop {
        let strays = processes_with(&mark)?;
        if strays.is_empty() {
            return Ok(output);
        }
        // The status is a failure if one of them has just ended.
        Command::new("sh").args(["-c", "kill -KILL \"$@\"", "sh"]).args(strays).output()?;
    }
}

/// The IDs of the living processes that have this entry in their environment.
fn processes_with(entry: &str) -> io::Result<Vec<String>> {
    let has_entry = |id: &String| {
        let environment = fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|found| found == entry.as_bytes())
    };
    let names = fs::read_dir("/proc")?.flatten().filter_map(|folder| folder.file_name().into_string().ok());
    Ok(names.filter(|name| name.parse::<u32>().is_ok()).filter(has_entry).collect())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Stdio;

    use super::*;

    #[test]
    fn a_script_in_another_session_ends_and_other_processes_stay() {
        let mut other = Command::new("cat").env(MARK, "other").stdin(Stdio::piped()).spawn().unwrap();
        let script =
            "setsid --fork sh -c 'echo $$; exec > /dev/null 2>&1; for _ in $(seq 100); do sleep 1; done'; exit 3";

        let output = output_without_strays(Command::new("sh").args(["-c", script])).unwrap();

        assert_eq!(output.status.code(), Some(3));
        let stray: u32 = String::from_utf8(output.stdout).unwrap().trim().parse().unwrap();
        // A zombie has no arguments.
        assert_eq!(fs::read_to_string(format!("/proc/{stray}/cmdline")).unwrap_or_default(), "");
        drop(other.stdin.take());
        assert!(other.wait().unwrap().success());
    }
}
