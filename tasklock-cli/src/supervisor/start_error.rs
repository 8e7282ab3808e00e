//! Explains why a program has not started.

use std::{
    env,
    ffi::OsStr,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

/// Linux reads this much of a script's first line.
const FIRST_LINE: u64 = 256;

/// Says why a program has not started, and returns the status that a shell has for it. `for_shell_code` is what to
/// write if the program looks like a line of a script.
pub(super) fn cannot_run(program: &OsStr, error: &io::Error, for_shell_code: &str) -> u8 {
    let is_missing = error.kind() == io::ErrorKind::NotFound;
    let is_shell_code = program.to_string_lossy().contains([' ', '\n', '=', '|', ';', '&', '<', '>', '$']);
    // The system gives the same error for a missing program and for a missing interpreter.
    let problem = match find(program).filter(|_| is_missing) {
        Some(file) => about_interpreter(&file),
        None if is_missing && is_shell_code => format!("{error}; to run a line of shell code, write {for_shell_code}"),
        None => error.to_string(),
    };
    say!("cannot run {}: {problem}", program.display());
    if is_missing { 127 } else { 126 }
}

/// Returns the file that the system has tried to execute.
fn find(program: &OsStr) -> Option<PathBuf> {
    if program.as_encoded_bytes().contains(&b'/') {
        return Some(PathBuf::from(program)).filter(|file| file.is_file());
    }
    env::split_paths(&env::var_os("PATH")?).map(|directory| directory.join(program)).find(|file| file.is_file())
}

fn about_interpreter(file: &Path) -> String {
    let mut start = Vec::new();
    _ = File::open(file).and_then(|file| file.take(FIRST_LINE).read_to_end(&mut start));
    let start = String::from_utf8_lossy(&start);
    let line = start.strip_prefix("#!").and_then(|rest| rest.split('\n').next());
    match line.and_then(|line| line.split([' ', '\t']).find(|word| !word.is_empty())) {
        Some(interpreter) if interpreter.ends_with('\r') => {
            "the script has Windows line endings (CRLF): convert it to LF, for example with `dos2unix`".to_owned()
        }
        Some(interpreter) => {
            format!("the script exists, but its interpreter {interpreter} does not: fix the `#!` line")
        }
        None => {
            "the file exists, but its interpreter or loader does not: it may be built for another system".to_owned()
        }
    }
}
