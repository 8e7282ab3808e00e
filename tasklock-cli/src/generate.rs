//! Texts that are generated from the arguments: `completions` and `manpages`.

use std::{fs, path::Path};

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;

use crate::{args::Cli, exit::Failure, output::write};

/// `tasklock completions`.
pub(crate) fn completions(shell: Shell) -> Result<u8, Failure> {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "tasklock", &mut script);
    write(&with_programs(shell, &String::from_utf8_lossy(&script)))
}

/// The generated scripts do not know that another command line begins after `--`.
fn with_programs(shell: Shell, script: &str) -> String {
    const START: &str = "\n_tasklock() {\n";
    let calling = |function: &str| format!("\n{function}{START}    _tasklock_program && return\n");
    match shell {
        Shell::Bash => format!("\n{script}").replacen(START, &calling(include_str!("completions/program.bash")), 1),
        Shell::Zsh => {
            let script = script.replacen(START, &calling(include_str!("completions/program.zsh")), 1);
            // With two colons, zsh takes every word after the key for the program, and offers no option.
            script.replace("'*::command -- ", "'*:command -- ")
        }
        Shell::Fish => format!("{script}\n{}", include_str!("completions/program.fish")),
        _ => script.to_owned(),
    }
}

/// `tasklock manpages`.
pub(crate) fn manpages(directory: &Path) -> Result<u8, Failure> {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    let command = command.mut_subcommands(with_usage_as_synopsis);
    let written = fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    let failure = |error| Failure::new(1, format!("cannot write the manual pages to {}: {error}", directory.display()));
    written.map(|()| 0).map_err(failure)
}

/// The generator's own synopsis lists all options, but without their values.
fn with_usage_as_synopsis(mut command: Command) -> Command {
    let usage = command.render_usage().to_string();
    command.override_usage(usage.trim_start_matches("Usage: ").to_owned())
}
