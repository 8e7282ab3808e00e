//! [`Scheme`]: finds the store of an address.

use super::stores::{Description, Store, USUAL};

/// A scheme of tasklock's own backends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scheme {
    /// The text before the first colon.
    pub name: &'static str,
    /// The kind of store.
    pub store: Store,
    /// Whether the scheme itself demands TLS.
    pub tls: bool,
}

impl Scheme {
    /// Returns all schemes.
    pub fn all() -> impl Iterator<Item = Scheme> {
        Store::ALL.iter().flat_map(|&store| {
            let row = store.description();
            let scheme = move |tls| move |name: &&'static str| Scheme { name, store, tls };
            row.schemes.iter().map(scheme(false)).chain(row.tls_schemes.iter().map(scheme(true)))
        })
    }

    /// Returns the scheme with this name, ignoring case.
    #[must_use]
    pub fn named(name: &str) -> Option<Scheme> {
        Self::all().find(|scheme| scheme.name.eq_ignore_ascii_case(name))
    }

    /// Returns the feature of the crate `tasklock` that this scheme needs.
    #[must_use]
    pub fn feature(self) -> &'static str {
        let row = self.store.description();
        row.tls_feature.filter(|_| self.tls).unwrap_or(row.feature)
    }

    /// Returns whether programs cannot register this scheme for a backend of their own.
    #[must_use]
    pub fn is_reserved(self) -> bool {
        self.store.description().is_reserved
    }

    /// Returns whether addresses with this scheme begin with `scheme://host`.
    #[must_use]
    pub fn has_host(self) -> bool {
        self.store.description().has_host
    }

    pub(super) fn example(self) -> String {
        format!("{}:{}", self.name, self.store.description().example)
    }
}

/// Returns the description of this scheme's store, or the defaults if the scheme is not built in.
pub(super) fn description(scheme: &str) -> &'static Description {
    Scheme::named(scheme).map_or(&USUAL, |scheme| scheme.store.description())
}
