//! Texts that are generated from the arguments: `completions` and `manpages`.

use std::{fs, io, path::Path};

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};

use crate::{args::Cli, exit::Failure, output::write};

/// `tasklock completions`.
pub(crate) fn completions(shell: Shell) -> Result<u8, Failure> {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "tasklock", &mut script);
    write(&with_program_completion(shell, &String::from_utf8_lossy(&script)))
}

/// Extends a generated script to complete the program after `--`. The generator does not know that another command line
/// begins there.
fn with_program_completion(shell: Shell, script: &str) -> String {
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
    let mut commands = command.get_subcommands().filter(|command| !command.is_hide_set()).chain([&command]);
    let written = fs::create_dir_all(directory).and_then(|()| commands.try_for_each(|it| write_page(it, directory)));
    let failure = |error| Failure::new(1, format!("cannot write the manual pages to {}: {error}", directory.display()));
    written.map(|()| 0).map_err(failure)
}

/// Writes the manual page of one command. The closing text of the help is rendered separately, because the generator
/// would put it under the heading "EXTRA" and join its lines.
fn write_page(command: &Command, directory: &Path) -> io::Result<()> {
    // Turns off hyphenation, because a reader who copies a path or a flag would copy the inserted hyphen, too.
    const NO_HYPHENATION: &str = "\n.nr HY 0\n.nh\n.SH";
    let page = Man::new(command.clone().after_help(None).after_long_help(None));
    let mut text = Vec::new();
    page.render(&mut text)?;
    let mut text = String::from_utf8_lossy(&text).replacen("\n.SH", NO_HYPHENATION, 1);
    if let Some(ending) = command.get_after_long_help() {
        text += &sections(&ending.to_string());
    }
    fs::write(directory.join(page.get_filename()), text)
}

fn sections(help: &str) -> String {
    let mut roff = Roff::new();
    for (heading, lines) in help.split("\n\n").filter_map(|paragraph| paragraph.split_once(":\n")) {
        roff.control("SH", [heading.to_uppercase().as_str()]);
        roff.control("nf", []);
        for line in lines.lines() {
            roff.text([roman(line.strip_prefix("  ").unwrap_or(line))]);
        }
        roff.control("fi", []);
    }
    roff.render()
}

/// Uses the usage line as the synopsis. The generator's own synopsis lists all options, but without their values.
fn with_usage_as_synopsis(mut command: Command) -> Command {
    let usage = command.render_usage().to_string();
    command.override_usage(usage.trim_start_matches("Usage: ").to_owned())
}
