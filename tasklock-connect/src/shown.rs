//! [`Shown`]: a redacted address, for error messages and logs.

use std::{fmt, sync::Arc, time::Duration};

use super::{foreign, parameters, stores::Store};
use tasklock_core::{__private::HIDDEN_ADDRESS, errors::InvalidUrl};

/// The parts of an address that are safe to log: scheme, hosts, ports and database. If any of them might contain a
/// password, the address is hidden, and displays as "the address".
#[derive(Clone, PartialEq, Eq)]
pub struct Shown {
    text: Arc<str>,
    /// How to write the address so that it can be shown.
    advice: Option<&'static str>,
}

impl Shown {
    /// Wraps text that is known to contain no secret, such as a `host:port` that a server has reported.
    #[must_use]
    pub fn harmless(text: impl Into<Arc<str>>) -> Self {
        Shown { text: text.into(), advice: None }
    }

    pub(super) fn hidden(advice: &'static str) -> Self {
        Shown { text: HIDDEN_ADDRESS.into(), advice: Some(advice) }
    }

    /// Shows a part of this address, such as one of its hosts, unless the address is hidden.
    #[must_use]
    pub fn part(&self, text: impl Into<Arc<str>>) -> Self {
        if self.is_hidden() { self.clone() } else { Self::harmless(text) }
    }

    /// Returns whether no part of the address may be shown. If so, do not expose a client library's error as a
    /// `source`.
    #[must_use]
    pub fn is_hidden(&self) -> bool {
        self.advice.is_some()
    }

    /// Returns error text from a client library or server, for use in a message. That text may include the host or
    /// database, so if the address is hidden, returns advice on how to write the address instead.
    #[must_use]
    pub fn quote(&self, text: impl fmt::Display) -> String {
        self.advice.map_or_else(|| text.to_string(), |advice| format!("it {advice}"))
    }

    /// Makes an error about this address. `reason` may contain any part of the address except the user and secrets.
    #[must_use]
    pub fn wrong(&self, reason: impl Into<String>) -> InvalidUrl {
        let reason = self.advice.map_or_else(|| printable(&reason.into()), str::to_owned);
        InvalidUrl::new(self.as_str(), reason)
    }

    /// Reads the value of a parameter as a duration.
    pub fn duration(&self, name: &str, value: &str) -> Result<Duration, InvalidUrl> {
        let wrong = |_| self.wrong(format!("`{name}={value}` is not a duration; write `30s`, `500ms` or `2m`"));
        humantime::parse_duration(value).map_err(wrong)
    }

    /// Reads the value of a parameter as `true` or `false`.
    pub fn flag(&self, name: &str, value: &str) -> Result<bool, InvalidUrl> {
        value.parse().map_err(|_| self.wrong(format!("`{name}={value}`: write `true` or `false`")))
    }

    /// Makes the error for a parameter that is not in `known`.
    #[must_use]
    pub fn unknown_parameter(&self, store: Store, name: &str, known: &[&str]) -> InvalidUrl {
        let advice = store.description().schemes.first().and_then(|scheme| foreign::advice(scheme, name));
        self.wrong(parameters::unknown(name, known, advice.as_deref()))
    }

    /// Returns the text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// Escapes control characters, because messages reach terminals and logs.
#[must_use]
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() }).collect()
}

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}
