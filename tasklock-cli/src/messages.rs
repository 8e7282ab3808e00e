//! Writes messages to stderr on a thread of their own, because a full pipe blocks its writer.

use std::{
    collections::VecDeque,
    io::{Write as _, stderr},
    sync::{Condvar, LazyLock, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use tasklock::__private::lock;

/// If this many messages wait for their reader, further ones are dropped.
const MAX_QUEUED: usize = 1000;
/// A message that is written within this time appears before later output of the command.
const WRITE_TIMEOUT: Duration = Duration::from_millis(20);
/// How long the last messages may delay the exit.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A message stays here until it is written.
static UNWRITTEN: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());
static CHANGED: Condvar = Condvar::new();
static HAS_WRITER: LazyLock<bool> = LazyLock::new(|| thread::Builder::new().spawn(write_all).is_ok());

pub(crate) fn say(text: &str) {
    let line = format!("tasklock: {text}\n");
    if !*HAS_WRITER {
        // This message may explain why no thread can start.
        return write(&line);
    }
    let mut unwritten = lock(&UNWRITTEN);
    if unwritten.len() < MAX_QUEUED {
        unwritten.push_back(line);
        CHANGED.notify_all();
    }
    if unwritten.len() == 1 {
        until_written(unwritten, WRITE_TIMEOUT);
    }
}

pub(crate) fn flush() {
    until_written(lock(&UNWRITTEN), EXIT_FLUSH_TIMEOUT);
}

fn until_written(unwritten: MutexGuard<'_, VecDeque<String>>, longest: Duration) {
    drop(CHANGED.wait_timeout_while(unwritten, longest, |unwritten| !unwritten.is_empty()));
}

fn write_all() {
    while let Some(line) = next_line() {
        write(&line);
        lock(&UNWRITTEN).pop_front();
        CHANGED.notify_all();
    }
}

fn next_line() -> Option<String> {
    CHANGED.wait_while(lock(&UNWRITTEN), |unwritten| unwritten.is_empty()).ok()?.front().cloned()
}

fn write(line: &str) {
    _ = stderr().write_all(line.as_bytes());
}
