//! Keeps passwords and tickets out of the process list, in which every user can read the arguments of a process.
//!
//! If an argument has a secret, the process executes itself again. The new command line has a placeholder there, and
//! the argument is in the environment, which only the same user can read. [`arguments`] puts it back, so the rest of
//! the program sees the command line as it was typed.
//!
//! The search does not parse the command line, so it also covers a nested `tasklock` in the arguments of a child process.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs,
    os::unix::process::CommandExt as _,
    process::{self, Command},
};

use serde::{Deserialize, Serialize};
use tasklock::__private::connect::Address;

use super::role::{HIDDEN, current_executable, set_name};

const PLACEHOLDER: &str = "***";

/// The content of the variable [`HIDDEN`].
#[derive(Serialize, Deserialize)]
struct Hidden {
    /// The ID of the process that these arguments belong to. Its helper processes inherit the variable, too.
    process: u32,
    /// The name by which `pkill` finds the process. Executing `/proc/self/exe` changes it to `exe`.
    name: String,
    /// The original arguments, by their position.
    words: BTreeMap<usize, String>,
}

impl Hidden {
    fn of_this_process() -> Option<Self> {
        let hidden: Self = serde_json::from_str(&env::var(HIDDEN).ok()?).ok()?;
        (hidden.process == process::id()).then_some(hidden)
    }
}

/// Executes this program again if its arguments have a secret. Returns if they have none, or if that fails.
pub(crate) fn hide_secrets() {
    let mut shown: Vec<_> = env::args_os().collect();
    let mut words = BTreeMap::new();
    for at in 1..shown.len() {
        let Some(word) = shown[at].to_str() else { continue };
        if let Some(replacement) = without_secret(shown[at - 1].to_str().unwrap_or_default(), word) {
            words.insert(at, word.to_owned());
            shown[at] = replacement.into();
        }
    }
    if words.is_empty() {
        if let Some(hidden) = Hidden::of_this_process() {
            set_name(&hidden.name);
        }
        return;
    }
    let name = fs::read_to_string("/proc/self/comm").unwrap_or_default().trim_end().to_owned();
    let hidden = serde_json::to_string(&Hidden { process: process::id(), name, words });
    if let (Ok(this), Ok(hidden)) = (current_executable(), hidden) {
        _ = Command::new(this).arg0(&shown[0]).args(&shown[1..]).env(HIDDEN, hidden).exec();
    }
}

/// Returns the command line as it was typed. Use this instead of `env::args_os`.
pub(crate) fn arguments() -> impl Iterator<Item = OsString> {
    let mut hidden = Hidden::of_this_process().map(|hidden| hidden.words).unwrap_or_default();
    env::args_os().enumerate().map(move |(at, shown)| match hidden.remove(&at) {
        // After SIGINT, the process executes itself with other arguments.
        Some(word) if shown.as_encoded_bytes().ends_with(PLACEHOLDER.as_bytes()) => word.into(),
        _ => shown,
    })
}

/// Returns what to show instead of `word`, if it may contain a secret. `previous` is the argument before it.
fn without_secret(previous: &str, word: &str) -> Option<String> {
    let (flag, value) = word.split_once('=').filter(|_| word.starts_with("--")).unwrap_or((previous, word));
    let is_secret = match flag {
        _ if value == PLACEHOLDER => false,
        "--url" => Address::parse(value).ok().is_none_or(|address| address.may_contain_secret()),
        "--ticket" => true,
        _ => false,
    };
    is_secret.then(|| format!("{}{PLACEHOLDER}", &word[..word.len() - value.len()]))
}
