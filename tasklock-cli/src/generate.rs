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
    write(&String::from_utf8_lossy(&script))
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
