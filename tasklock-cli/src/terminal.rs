//! [`Terminal`]: the terminal of this process.

use std::{fs::File, io::stdout};

use nix::{
    sys::termios::{SetArg, Termios, tcgetattr, tcsetattr},
    unistd::{Pid, getpgid, getpgrp, tcgetpgrp},
};
use rustix::termios::tcgetwinsize;

/// The terminal, and its settings before the command began.
pub(crate) struct Terminal {
    file: File,
    settings: Termios,
}

impl Terminal {
    pub(crate) fn open() -> Option<Self> {
        let file = File::open("/dev/tty").ok()?;
        let settings = tcgetattr(&file).ok()?;
        Some(Terminal { file, settings })
    }

    /// Restores the settings. An editor that was killed leaves the terminal without echo.
    pub(crate) fn restore(&self) {
        // The system stops a process in the background that changes the terminal.
        if self.reaches(None) {
            _ = tcsetattr(&self.file, SetArg::TCSANOW, &self.settings);
        }
    }

    /// Whether the keyboard sends its signals to this process, and to another one. `timeout`, for example, leaves the process group.
    pub(crate) fn reaches(&self, other: Option<Pid>) -> bool {
        tcgetpgrp(&self.file) == Ok(getpgrp()) && getpgid(other).map_or(true, |group| group == getpgrp())
    }
}

/// Returns the number of rows, if the output is a terminal.
pub(crate) fn rows() -> Option<usize> {
    let size = tcgetwinsize(stdout()).ok()?;
    Some(size.ws_row.into()).filter(|rows| *rows > 0)
}

/// Returns the number of columns, if the output is a terminal.
pub(crate) fn columns() -> Option<usize> {
    let size = tcgetwinsize(stdout()).ok()?;
    Some(if size.ws_col == 0 { 80 } else { size.ws_col.into() })
}
