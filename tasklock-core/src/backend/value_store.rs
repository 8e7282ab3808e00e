//! [`ValueStore`]: the optional part of a backend that stores a short text with each key.

use super::request::{BoxFuture, Claim, RenewReply, StepResult};
use crate::{error::lock_error::InvalidOption, model::key::name::Key, policy::options::Ttl};

/// The longest value, in bytes.
pub(crate) const MAX_VALUE_BYTES: usize = 4096;
/// The greatest number that every store compares exactly.
const GREATEST: i64 = (1 << 53) - 1;

/// Stores a short text with each key, whether or not the lock is held. Users read and change it through
/// [`LockValue`](crate::locks::LockValue).
pub trait ValueStore: Send + Sync {
    /// Returns the value of `key`, or `None` if there is none.
    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>>;

    /// Changes the value if the condition of the change [holds](crate::When::holds), in one atomic step. Returns
    /// whether the value was changed. Deleting a value that does not exist returns `false`.
    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>>;

    /// Renews the lease and sets the value for `keep`, in one atomic step. If the lease ID no longer has the lock, or
    /// has it with [another token](Claim::matches_token), nothing changes, and the reply is [`RenewReply::NotHeld`].
    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, keep: Ttl) -> BoxFuture<'a, StepResult<RenewReply>>;

    /// Whether the store frees the space of a value that has expired or was deleted. If not, core writes no short-lived
    /// values of its own, and finds no deadlock between processes.
    fn frees_space(&self) -> bool {
        true
    }
}

/// The condition for a change of a value.
///
/// Numbers are integers from -(2⁵³ - 1) to 2⁵³ - 1. Any other text fails every numeric condition.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum When {
    /// There is no condition.
    Always,
    /// There is no value.
    Absent,
    /// The value is a lower number, or missing.
    Less(i64),
    /// The value is this number or a lower one, or missing.
    AtMost(i64),
    /// The value is exactly this text.
    Equal(String),
    /// The value is another text, or missing.
    NotEqual(String),
    /// The value is this number or a higher one.
    AtLeast(i64),
    /// The value is a higher number.
    Greater(i64),
}

/// A change of a value, and its condition.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ValueChange {
    /// The condition for the change.
    pub when: When,
    /// The new value, and how long the store keeps it. `None` deletes the value.
    pub to: Option<(String, Ttl)>,
    /// Whether the backend must write even if the value stays the same. A job sets it after a write with an unknown
    /// outcome, because a read cannot show that the store has the value durably.
    pub must_write: bool,
}

impl ValueChange {
    /// Creates the change.
    #[must_use]
    pub fn new(when: When, to: Option<(String, Ttl)>) -> Self {
        ValueChange { when, to, must_write: false }
    }
}

impl When {
    /// Returns whether this value meets the condition.
    #[must_use]
    pub fn holds(&self, value: Option<&str>) -> bool {
        let compare = |holds: fn(&i64, &i64) -> bool, other: &i64| match value {
            Some(text) => number(text).is_some_and(|number| holds(&number, other)),
            None => holds(&i64::MIN, other),
        };
        match self {
            When::Always => true,
            When::Absent => value.is_none(),
            When::Less(other) => compare(i64::lt, other),
            When::AtMost(other) => compare(i64::le, other),
            When::Equal(text) => value == Some(text),
            When::NotEqual(text) => value != Some(text),
            When::AtLeast(other) => compare(i64::ge, other),
            When::Greater(other) => compare(i64::gt, other),
        }
    }

    pub(crate) fn check(&self) -> Result<(), InvalidOption> {
        match self {
            When::Less(number) | When::AtMost(number) | When::AtLeast(number) | When::Greater(number)
                if number.unsigned_abs() > GREATEST.unsigned_abs() =>
            {
                Err(InvalidOption::new("number", number, "must be between -(2^53-1) and 2^53-1"))
            }
            When::Equal(text) | When::NotEqual(text) => check_value(text),
            _ => Ok(()),
        }
    }
}

pub(crate) fn check_keep(keep: Ttl) -> Result<(), InvalidOption> {
    keep.check().map_err(|error| InvalidOption { option: "keep", ..error })
}

pub(crate) fn check_value(value: &str) -> Result<(), InvalidOption> {
    if value.len() > MAX_VALUE_BYTES {
        let limit = format!("a value must be at most {MAX_VALUE_BYTES} bytes long");
        return Err(InvalidOption::new("value", format_args!("{} bytes", value.len()), limit));
    }
    Ok(())
}

/// Parses an integer, but only in a form that all stores read alike: no sign except `-`, and a magnitude of at most
/// [`GREATEST`].
fn number(text: &str) -> Option<i64> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = if plain { text.parse::<i64>().ok()? } else { return None };
    (number.unsigned_abs() <= GREATEST.unsigned_abs()).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions() {
        let equal = || When::Equal("x".to_owned());
        let all = [
            When::Less(5),
            When::AtMost(5),
            equal(),
            When::NotEqual("x".to_owned()),
            When::AtLeast(5),
            When::Greater(5),
            When::Absent,
            When::Always,
        ];
        for (value, expected) in [
            (None, "yynynnyy"),
            (Some("4"), "yynynnny"),
            (Some("-7"), "yynynnny"),
            (Some("5"), "nynyynny"),
            (Some("05"), "nynyynny"),
            (Some("6"), "nnnyyyny"),
            (Some("x"), "nnynnnny"),
            (Some("+6"), "nnnynnny"),
            (Some(""), "nnnynnny"),
            (Some("-"), "nnnynnny"),
            (Some("9007199254740992"), "nnnynnny"),
            (Some("9007199254740991"), "nnnyyyny"),
        ] {
            let holds: String = all.iter().map(|when| if when.holds(value) { 'y' } else { 'n' }).collect();
            assert_eq!(holds, expected, "{value:?}");
        }
    }

    #[test]
    fn limits_are_named() {
        assert!(When::Less(GREATEST).check().is_ok());
        let e = When::Greater(GREATEST + 1).check().unwrap_err();
        assert!(e.to_string().contains("2^53"), "{e}");
        assert!(When::Less(i64::MIN).check().is_err());
        let e = When::Equal("x".repeat(5_000)).check().unwrap_err();
        assert!(e.to_string().contains("5000 bytes") && e.to_string().contains("4096"), "{e}");
    }
}
