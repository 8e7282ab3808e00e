//! Explains mistakes on the command line.

use clap::{
    Command, CommandFactory as _,
    error::{ContextKind, ContextValue, Error, ErrorKind},
};
use tasklock::__private::connect::nearest_word;

use crate::{
    args::{Cli, Guarded, Task},
    exit::{Failure, USAGE},
    supervisor::process_list::arguments,
};

/// Prints the parser's error or the help, and returns the exit status.
pub(crate) fn explain(mut error: Error) -> u8 {
    let word = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let word = word(ContextKind::InvalidSubcommand);
            if let Some(hint) = hint_for(&word) {
                say!("{hint}");
                return USAGE;
            }
            advise_on_command(&word, &mut error);
        }
        ErrorKind::UnknownArgument => advise_on_option(&word(ContextKind::InvalidArg), &mut error),
        _ => {}
    }
    print_without_addresses(&error);
    if error.use_stderr() { USAGE } else { 0 }
}

/// Returns a hint for `lock` and `unlock`, which are subcommands of other tools.
fn hint_for(command: &str) -> Option<&'static str> {
    Some(match command {
        "lock" => {
            "there is no command `lock`: `tasklock run KEY -- CMD` holds a lock while a program runs, and `tasklock acquire KEY \
             --ttl 1h` holds one until you release its ticket"
        }
        "unlock" => {
            "there is no command `unlock`: `tasklock release KEY --ticket TICKET` releases your own lock, and `tasklock break KEY` \
             breaks anyone's"
        }
        _ => return None,
    })
}

/// Replaces clap's suggestion for an unknown subcommand. The word is often a key, as in `flock KEY`, and clap's fuzzy
/// match would suggest `break` for `backup`.
fn advise_on_command(word: &str, error: &mut Error) {
    let cli = Cli::command();
    let names = || cli.get_subcommands().map(Command::get_name);
    let meant = nearest_word(word, names()).or_else(|| names().find(|name| name.starts_with(word)));
    error.remove(ContextKind::SuggestedSubcommand);
    let tip = match meant {
        Some(meant) => format!("a similar subcommand exists: '{meant}'"),
        None => "to run a program under a lock, write `tasklock run KEY -- CMD`; `ls` and `who` show locks".to_owned(),
    };
    set_tip(error, tip);
}

/// Replaces clap's advice for an unknown option. Clap would suggest `-- --option`, which runs the option as a program.
/// Only a key such as `-1` needs that advice.
fn advise_on_option(word: &str, error: &mut Error) {
    let Some(name) = word.strip_prefix('-').filter(|name| !name.starts_with(|c: char| c.is_ascii_digit())) else {
        return;
    };
    error.remove(ContextKind::Suggested);
    let mut cli = Cli::command();
    cli.build();
    let is_it = |option: &clap::Arg| match name.strip_prefix('-') {
        Some(long) => option.get_long() == Some(long),
        None => option.get_short().is_some_and(|short| name.starts_with(short)),
    };
    let owners = cli.get_subcommands().filter(|command| command.get_arguments().any(is_it));
    let owners: Vec<_> = owners.map(|command| format!("`{}`", command.get_name())).collect();
    let typed = arguments().skip(1).find_map(|word| cli.find_subcommand(word));
    let longs = typed.unwrap_or(&cli).get_arguments().filter_map(clap::Arg::get_long);
    let meant = name.strip_prefix('-').and_then(|long| nearest_word(long, longs));
    if !owners.is_empty() {
        error.remove(ContextKind::SuggestedArg);
        let owners = owners.join(", ");
        let tip = match typed.filter(|typed| !typed.get_arguments().any(is_it)) {
            Some(typed) => format!("`{}` has no such flag: '{word}' is an option of {owners}", typed.get_name()),
            None => format!("'{word}' is an option of {owners}, and must come after that subcommand"),
        };
        set_tip(error, tip);
    } else if let Some(meant) = meant {
        error.insert(ContextKind::SuggestedArg, ContextValue::String(format!("--{meant}")));
    }
}

fn set_tip(error: &mut Error, tip: String) {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

/// Prints clap's error with any store address redacted. Clap echoes a wrong argument, which may be an address with a
/// password if the user has forgotten `--url`.
fn print_without_addresses(error: &Error) {
    let message = error.to_string();
    let words = arguments().map(|word| word.to_string_lossy().into_owned());
    let addresses = words.filter(|word| error.use_stderr() && (word.contains("://") || word.contains("password=")));
    let hidden = addresses.fold(message.clone(), |message, word| {
        let value = word.split_once('=').filter(|_| word.starts_with("--")).map_or(word.as_str(), |(_, value)| value);
        message.replace(value, "…")
    });
    if hidden == message {
        _ = error.print();
    } else {
        say!("{}\nThe address of a store belongs after --url, or in TASKLOCK_URL.", hidden.trim_end());
    }
}

/// Returns the problem if the key comes after `--`, so that it is probably the program. In
/// `once --every 1d -- nice backup`, the key is `nice`. All such crontab lines would be one job, and only one of them
/// would run.
fn forgotten_key(key: &str, guarded: &Guarded) -> Option<String> {
    let after_dashes: Vec<_> = arguments().skip_while(|word| word != "--").skip(1).collect();
    let is_after_dashes = after_dashes.len() > guarded.command.len() && after_dashes[0] == key;
    // A key such as `-1` needs the dashes.
    (is_after_dashes && !key.starts_with('-')).then(|| {
        format!("the first word after `--`, {key:?}, is taken as the key: write the key before `--`, and the command after it")
    })
}

/// Fails if the user has probably forgotten the key. `run` only warns, because `flock -- FILE CMD` is valid.
pub(crate) fn check_key(task: &mut Task) -> Result<(), Failure> {
    match task.guarded().and_then(|(key, guarded)| forgotten_key(key, guarded)) {
        Some(problem) if matches!(task, Task::Run(_)) => say!("warning: {problem}"),
        Some(problem) => return Err(Failure::new(USAGE, problem)),
        None => {}
    }
    Ok(())
}
