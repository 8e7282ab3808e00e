//! [`Variables`]: a copy of the environment.

use std::{collections::BTreeMap, ffi::OsString};

use tasklock_core::errors::InvalidUrl;

/// Has no `Debug`, because variables contain passwords.
pub(super) struct Variables(BTreeMap<OsString, OsString>);

impl Variables {
    pub(super) fn of(variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>) -> Self {
        // Windows ignores the case of names.
        let name = |name: OsString| if cfg!(windows) { name.to_ascii_uppercase() } else { name };
        Variables(variables.into_iter().map(|(given, value)| (name(given.into()), value.into())).collect())
    }

    /// Returns the value, which may be empty.
    pub(super) fn text(&self, name: &str) -> Result<Option<String>, InvalidUrl> {
        let text = |value: &OsString| value.clone().into_string().map_err(|_| InvalidUrl::new(name, "is not UTF-8"));
        self.0.get(&OsString::from(name)).map(text).transpose()
    }

    /// Returns the value, unless it is empty.
    pub(super) fn non_empty(&self, name: &str) -> Result<Option<String>, InvalidUrl> {
        Ok(self.text(name)?.filter(|value| !value.is_empty()))
    }

    /// Returns whether the variable is set, and not empty.
    pub(super) fn has(&self, name: &str) -> bool {
        self.non_empty(name) != Ok(None)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().filter_map(|name| name.to_str())
    }
}
