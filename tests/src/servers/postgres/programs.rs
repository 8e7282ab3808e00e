//! The user that runs the programs of Postgres. They refuse to run as root.

use std::process::Command;

use rustix::process::getuid;

use crate::servers::{Folder, program, run};

/// Debian's package `postgresql` creates this user.
const USER: &str = "postgres";

/// A command that runs a program in this folder. It changes the user if root runs the tests.
pub(super) fn command(folder: &Folder, name: &str) -> Command {
    let mut command = program(name);
    if getuid().is_root() {
        let mut setpriv = program("setpriv");
        setpriv.args(["--reuid", USER, "--regid", USER, "--clear-groups", "--"]).arg(command.get_program());
        command = setpriv;
    }
    command.current_dir(folder.path());
    command
}

/// Makes the user that runs the programs the owner of this folder.
pub(super) fn hand_over(folder: &Folder) {
    if getuid().is_root() {
        run(Command::new("chown").args(["-R", &format!("{USER}:")]).arg(folder.path()));
    }
}
