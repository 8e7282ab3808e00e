//! Writes text for people and programs. Text from the store must not control the terminal.

use std::{
    io::{Write as _, stdout},
    time::{Duration, SystemTime},
};

use tasklock::__private::Escaped;

use crate::exit::Failure;

/// Clears the screen. Earlier output stays in the scrollback.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// Prints lines of text or of JSON.
pub(crate) fn print(text: &str) -> Result<u8, Failure> {
    write(&escape_lines(text))
}

pub(crate) fn print_on_empty_screen(text: &str) -> Result<u8, Failure> {
    write(&format!("{CLEAR}{}", escape_lines(text)))
}

/// Prints text of our own as it is.
pub(crate) fn write(text: &str) -> Result<u8, Failure> {
    let mut out = stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()?;
    Ok(0)
}

/// Escapes all control characters except line breaks.
pub(crate) fn escape_lines(text: &str) -> String {
    text.split('\n').map(|line| Escaped(line).to_string()).collect::<Vec<_>>().join("\n")
}

pub(crate) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A moment as the time since or until it, such as `3m ago`.
pub(crate) fn ago(time: SystemTime) -> String {
    match time.elapsed() {
        Err(ahead) if ahead.duration() >= Duration::from_secs(1) => format!("in {}", short_duration(ahead.duration())),
        since => format!("{} ago", short_duration(since.unwrap_or_default())),
    }
}

/// A time in its largest unit, such as `3m`.
pub(crate) fn short_duration(time: Duration) -> String {
    match time.as_secs() {
        0 => format!("{}ms", time.as_millis()),
        seconds @ 1..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m", seconds / 60),
        seconds @ 7200..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}
