//! The size of the terminal.

use std::io::stdout;

use rustix::termios::tcgetwinsize;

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
