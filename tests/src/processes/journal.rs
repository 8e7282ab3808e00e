//! A file in which processes record when they enter and leave a critical section.
//!
//! A line is `enter` or `leave`, the process ID, the fencing token or the tick, and the moment on the machine's monotonic clock. The
//! moments give the order of the lines. Lines without a moment keep the order of the file.

use std::{
    collections::{BTreeMap, HashSet},
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    process,
};

use tasklock::{
    FencingToken,
    backend::{Clock, Mono},
};

/// The record of a critical section. A process that was killed inside leaves no exit.
#[derive(Clone, Debug)]
pub struct Journal(PathBuf);

/// One line of a journal.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    /// Whether the process has entered. Otherwise, it has left.
    pub is_entry: bool,
    /// The process.
    pub pid: u32,
    /// The fencing token, or the tick of a job.
    pub number: u64,
    /// The moment.
    pub at: Mono,
}

/// An entry that should have been impossible, and the reason.
pub type Violation = (Line, String);

impl Journal {
    /// Uses this file, which may not exist yet.
    #[must_use]
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Journal(path.into())
    }

    /// The path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// All entries, in their order.
    #[must_use]
    pub fn entries(&self) -> Vec<Line> {
        self.lines().into_iter().filter(|line| line.is_entry).collect()
    }

    /// Whether this process has ever entered.
    #[must_use]
    pub fn has_entered(&self, pid: u32) -> bool {
        self.entries().iter().any(|line| line.pid == pid)
    }

    /// Checks that fencing tokens rose, and that only one process was inside at a time. Killed processes do not count.
    /// Returns the number of entries.
    ///
    /// # Panics
    ///
    /// If two processes were inside at the same time, if a token did not rise, or if no process has written the file.
    #[must_use]
    pub fn check(&self, killed: &HashSet<u32>) -> usize {
        assert!(self.0.is_file(), "no process has written {}", self.0.display());
        let violations = self.violations(1, killed);
        assert!(violations.is_empty(), "{violations:#?}");
        self.entries().len()
    }

    /// The entries that found `places` others inside. With one place, also the entries whose token did not rise.
    #[must_use]
    pub fn violations(&self, places: usize, killed: &HashSet<u32>) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut inside = Vec::<(u32, u64)>::new();
        let mut last_token = 0;
        for line in self.lines() {
            let holder = (line.pid, line.number);
            if !line.is_entry {
                inside.retain(|other| *other != holder);
                continue;
            }
            if inside.len() >= places {
                inside.retain(|(pid, _)| !killed.contains(pid));
            }
            if inside.len() >= places {
                violations.push((line, format!("{TWO_HOLDERS}: these processes and tokens are inside: {inside:?}")));
            } else if places == 1 && line.number <= last_token {
                violations.push((line, format!("the last fencing token was {last_token}")));
            }
            inside.push(holder);
            last_token = line.number;
        }
        violations
    }

    /// The entries into a tick that had begun before.
    #[must_use]
    pub fn repeated_ticks(&self) -> Vec<Violation> {
        let mut begun = HashSet::new();
        let repeated = self.entries().into_iter().filter(|line| !begun.insert(line.number));
        repeated.map(|line| (line, REPEATED_TICK.to_owned())).collect()
    }

    /// The process that entered last, if it has not left.
    #[must_use]
    pub fn inside(&self) -> Option<u32> {
        self.lines().pop().filter(|line| line.is_entry).map(|line| line.pid)
    }

    /// How often each tick was started, and how often it was finished.
    #[must_use]
    pub fn ticks(&self) -> BTreeMap<u64, (u32, u32)> {
        let mut ticks = BTreeMap::<_, (u32, u32)>::new();
        for line in self.lines() {
            let (begun, ended) = ticks.entry(line.number).or_default();
            *if line.is_entry { begun } else { ended } += 1;
        }
        ticks
    }

    pub(super) fn enter(&self, token: FencingToken) -> io::Result<()> {
        self.note("enter", token, now())
    }

    pub(super) fn leave(&self, token: FencingToken) -> io::Result<()> {
        self.note("leave", token, now())
    }

    pub(super) fn note(&self, what: &str, token: FencingToken, at: Mono) -> io::Result<()> {
        let line = format!("{what} {} {token} {}\n", process::id(), at.as_nanos());
        OpenOptions::new().append(true).create(true).open(&self.0)?.write_all(line.as_bytes())
    }

    fn lines(&self) -> Vec<Line> {
        let text = match fs::read_to_string(&self.0) {
            // Tests poll the journal before its first entry.
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.unwrap_or_else(|error| panic!("{}: {error}", self.0.display())),
        };
        // A process may be writing the last line.
        let whole_lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        let mut lines: Vec<_> = whole_lines.map(|line| parse(line).unwrap_or_else(|| panic!("{line}"))).collect();
        lines.sort_by_key(|line| line.at);
        lines
    }
}

/// How the reason of a violation begins if too many processes were inside.
pub const TWO_HOLDERS: &str = "two holders";
/// The reason for a tick that has begun before.
pub const REPEATED_TICK: &str = "the tick begins twice";

/// The present moment, on the clock that all processes of the machine share.
///
/// On Windows, each process has a clock of its own. All moments are zero there, so that the lines keep the order of the file.
#[must_use]
pub fn now() -> Mono {
    if cfg!(windows) { Mono::from_nanos(0) } else { Clock::current().now() }
}

fn parse(line: &str) -> Option<Line> {
    let mut words = line.split(' ');
    Some(Line {
        is_entry: words.next()? == "enter",
        pid: words.next()?.parse().ok()?,
        number: words.next()?.parse().ok()?,
        at: Mono::from_nanos(words.next().unwrap_or("0").parse().ok()?),
    })
}
