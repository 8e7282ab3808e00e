//! [`Fields`]: the lines of a job's status and of its pauses.
//!
//! The format is frozen. Each line has a kind and its fields, with tabs between them and times in ms. Readers ignore
//! unknown lines, and extra fields.

use std::str::{FromStr, Split};

use super::job_status::FailureCause;

/// Each name is truncated to this many bytes, so that six names and an expression fit into one stored value.
const MAX_FIELD_BYTES: usize = 200;

/// The fields of one line that have not been read yet.
pub(super) struct Fields<'a>(Split<'a, char>);

impl<'a> Fields<'a> {
    /// Returns the lines of one kind.
    pub(super) fn lines(text: &'a str, kind: &'a str) -> impl Iterator<Item = Self> {
        let fields = text.split('\n').filter_map(move |line| line.strip_prefix(kind)?.strip_prefix('\t'));
        fields.map(|fields| Fields(fields.split('\t')))
    }

    pub(super) fn next<T: FromStr>(&mut self) -> Option<T> {
        self.text()?.parse().ok()
    }

    pub(super) fn text(&mut self) -> Option<&'a str> {
        self.0.next()
    }
}

/// Returns a name as a field.
pub(super) fn field(name: &str) -> String {
    short_field(name, MAX_FIELD_BYTES)
}

pub(super) fn short_field(name: &str, max_bytes: usize) -> String {
    let mut name = name.replace(char::is_control, "\u{fffd}");
    name.truncate(name.floor_char_boundary(max_bytes));
    name
}

impl FailureCause {
    pub(super) fn from_field(field: &str) -> Self {
        let named = [FailureCause::Panic, FailureCause::MaxHold, FailureCause::Interrupted];
        let named = named.into_iter().find(|cause| cause.as_str() == field);
        field.parse().ok().map(FailureCause::Exit).or(named).unwrap_or(FailureCause::Error)
    }

    pub(super) fn to_field(self) -> String {
        if let FailureCause::Exit(status) = self { status.to_string() } else { self.as_str().to_owned() }
    }
}
