//! [`Address`]: the one parser for the addresses of all stores.

use std::{fmt, mem, time::Duration};

use percent_encoding::percent_decode_str;
use url::Url;

use super::{
    ambiguity::{self, Ambiguity},
    foreign,
    hint::{self, EXAMPLES},
    keywords,
    parameters::{self, Parameter, nearest},
    parts::{Host, Parts},
    schemes::{Scheme, description},
    shown::{Shown, printable},
    stores::Store,
};
use tasklock_core::{__private::HIDDEN_ADDRESS, LockError, errors::InvalidUrl};

/// The longest address, in bytes. Tokens of cloud providers have up to about 16 KiB.
const MAX_ADDRESS_LEN: usize = 64 * 1024;

/// An address given to `connect`. The backend takes its parameters out of it, one by one.
pub struct Address {
    parts: Parts,
    url: Url,
    /// The hosts after the first one, until the backend takes them.
    others: Vec<String>,
    /// All parameters, including those that are taken or dropped.
    given: Vec<Parameter>,
    /// The parameters that the backend has not taken yet.
    parameters: Vec<Parameter>,
    known: Vec<&'static str>,
    shown: Shown,
    /// What to write instead, if the scheme turns out to be unknown, or the address is rejected.
    hint: Option<String>,
    /// Why the built-in backend rejects this address. A custom backend that is registered for the scheme may still
    /// accept it.
    refusal: Option<String>,
    is_keywords: bool,
}

impl Address {
    /// Returns the URL, including its password. If the address has several hosts, the URL contains the first one.
    #[must_use]
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Takes the hosts after the first one: `b:2` in `scheme://a:1,b:2`. If a backend does not take them, `connect`
    /// rejects the address.
    #[must_use]
    pub fn take_others(&mut self) -> Vec<String> {
        mem::take(&mut self.others)
    }

    /// Removes the parameter `name` and returns its value, if present. Error messages then suggest `name` for a
    /// misspelling of it.
    pub fn take(&mut self, name: &'static str) -> Option<String> {
        if !self.known.contains(&name) {
            self.known.push(name);
        }
        let at = self.parameters.iter().position(|given| given.name == name)?;
        Some(self.parameters.remove(at).value)
    }

    /// Takes a duration, such as `30s`, `500ms` or `1m 30s`.
    ///
    /// # Errors
    ///
    /// [`InvalidUrl`] if the value is not a duration.
    pub fn take_duration(&mut self, name: &'static str) -> Result<Option<Duration>, InvalidUrl> {
        self.take(name).map(|text| self.shown.duration(name, &text)).transpose()
    }

    /// Makes an error about this address. The message shows the address without user, password and parameters.
    ///
    /// If another part of the address might contain a password, the message shows neither the address nor `reason`. It
    /// explains how to write the address instead.
    #[must_use]
    pub fn wrong(&self, reason: impl Into<String>) -> InvalidUrl {
        self.shown.wrong(reason)
    }
}

/// For the crates of this project.
#[doc(hidden)]
impl Address {
    /// Parses a URL, or a keyword string such as `host=db dbname=shop`.
    pub fn parse(text: &str) -> Result<Self, InvalidUrl> {
        let text = text.trim();
        let broken = |reason: &str| InvalidUrl::new(HIDDEN_ADDRESS, reason);
        if text.len() > MAX_ADDRESS_LEN {
            return Err(broken(&format!(
                "is {} bytes long; the limit is {MAX_ADDRESS_LEN}: use `password_file=`",
                text.len()
            )));
        }
        let hint = hint::suggest_correction(text);
        let with_keywords = Scheme::all().find(|scheme| scheme.store.description().has_keywords);
        let read = if let Some(scheme) = with_keywords.filter(|_| keywords::are_keywords(text)) {
            let pairs = keywords::pairs(text).map_err(broken);
            let parts = Parts { scheme: scheme.name.to_owned(), hosts: vec![String::new()], ..Parts::default() };
            pairs.and_then(|pairs| Self::new(parts, parameters::of_pairs(pairs), true))
        } else {
            let parts = Parts::of(&normalize_syntax(text)).ok_or_else(|| broken(&format!("is not a URL: {EXAMPLES}")));
            parts.and_then(Self::of_parts)
        };
        match (read, hint) {
            (Ok(address), hint) => Ok(Address { hint, ..address }),
            (Err(_), Some(hint)) => Err(broken(&hint)),
            (Err(error), None) => Err(error),
        }
    }

    /// Parses `text` and builds a backend's configuration with `make`. Fails if `make` leaves a parameter or an extra
    /// host unused.
    pub fn read<C>(text: &str, make: impl FnOnce(&mut Self) -> Result<C, LockError>) -> Result<C, LockError> {
        let mut address = Self::parse(text)?;
        let config = make(&mut address)?;
        address.finish()?;
        Ok(config)
    }

    fn of_parts(parts: Parts) -> Result<Self, InvalidUrl> {
        let parameters = parameters::of_query(&parts.query, Scheme::named(&parts.scheme).is_some());
        Self::new(parts, parameters, false)
    }

    fn new(parts: Parts, parameters: Vec<Parameter>, is_keywords: bool) -> Result<Self, InvalidUrl> {
        let broken = |reason: &str| InvalidUrl::new(HIDDEN_ADDRESS, reason);
        let scheme = Scheme::named(&parts.scheme);
        let ambiguity = ambiguity::find(&parts, &parameters);
        let refusal = match (scheme, ambiguity) {
            (Some(scheme), _) if scheme.has_host() && parts.hosts.is_empty() => {
                Some(hint::missing_slashes_advice(scheme, &parts))
            }
            (_, Some(Ambiguity { advice, is_certain: true })) => Some(advice.to_owned()),
            _ => None,
        };
        let url = match (parts.url(), &refusal, ambiguity) {
            (url, Some(refusal), _) if url.is_err() || scheme.is_some_and(Scheme::is_reserved) => Err(broken(refusal)),
            (Err(_), _, Some(Ambiguity { advice, .. })) => Err(broken(advice)),
            (Err(error), _, None) => Err(broken(&format!("is not a URL ({error}): {EXAMPLES}"))),
            (Ok(url), ..) => Ok(url),
        }?;
        let shown = match ambiguity {
            Some(ambiguity) => Shown::hidden(ambiguity.advice),
            None => Shown::harmless(printable(&harmless(&parts, &parameters, is_keywords))),
        };
        for (n, parameter) in parameters.iter().enumerate() {
            if parameters[..n].iter().any(|other| other.name == parameter.name) {
                return Err(shown.wrong(format!("has the parameter `{}` twice", parameter.named())));
            }
        }
        let others = parts.hosts.iter().skip(1).cloned().collect();
        let given = parameters.clone();
        Ok(Address {
            parts,
            url,
            others,
            given,
            parameters,
            known: Vec::new(),
            shown,
            hint: None,
            refusal,
            is_keywords,
        })
    }

    /// Returns the scheme if it is built in. For a keyword string, returns the scheme of the store that accepts this
    /// format.
    #[must_use]
    pub fn scheme(&self) -> Option<Scheme> {
        Scheme::named(&self.parts.scheme)
    }

    /// Returns the scheme, if it belongs to one of these stores.
    pub fn scheme_of(&self, stores: &[Store]) -> Result<Scheme, InvalidUrl> {
        if let Some(refusal) = &self.refusal {
            return Err(InvalidUrl::new(HIDDEN_ADDRESS, self.hint.as_ref().unwrap_or(refusal)));
        }
        self.scheme().filter(|scheme| stores.contains(&scheme.store)).ok_or_else(|| {
            let known = Scheme::all().filter(|scheme| stores.contains(&scheme.store)).map(|scheme| scheme.name);
            self.unknown_scheme_among(&known.collect::<Vec<_>>(), |known| format!("known: {}", known.join(", ")))
        })
    }

    /// Creates the error for a scheme that is neither built in nor in `registered`.
    #[must_use]
    pub fn unknown_scheme(&self, registered: &[String]) -> InvalidUrl {
        let known = registered.iter().map(String::as_str).chain(Scheme::all().map(|scheme| scheme.name));
        self.unknown_scheme_among(&known.collect::<Vec<_>>(), |_| EXAMPLES.to_owned())
    }

    fn unknown_scheme_among(&self, known: &[&str], otherwise: impl FnOnce(&[&str]) -> String) -> InvalidUrl {
        if let Some(hint) = &self.hint {
            return InvalidUrl::new(self.shown.as_str(), hint);
        }
        if self.parts.hosts.is_empty() && (self.shown.is_hidden() || !self.parts.path.is_empty()) {
            return InvalidUrl::new(HIDDEN_ADDRESS, format!("is not a URL: {EXAMPLES}"));
        }
        let scheme = self.parts.scheme.as_str();
        let meant = Scheme::all().find(|own| own.store.description().mistaken_schemes.contains(&scheme));
        let advice = match (meant, nearest(scheme, known.iter().copied())) {
            (Some(meant), _) => format!(", did you mean `{}`?", meant.name),
            (_, near) if near.is_empty() || self.scheme().is_some() => format!("; {}", otherwise(known)),
            (_, near) => near,
        };
        InvalidUrl::new(self.shown.as_str(), format!("has unknown scheme `{scheme}`{advice}"))
    }

    /// Returns whether the address was written as `host=db dbname=shop`. All its parts are then parameters.
    #[must_use]
    pub fn is_keywords(&self) -> bool {
        self.is_keywords
    }

    /// Returns whether the path was written without a slash at its start. `Url` does not keep this.
    #[must_use]
    pub fn is_relative(&self) -> bool {
        !(self.parts.path.is_empty() || self.parts.path.starts_with('/'))
    }

    /// Returns the user before the host, decoded, unless it is empty.
    pub fn user(&self) -> Result<Option<String>, InvalidUrl> {
        self.parts.user().map(|user| self.decode(user, "user")).transpose()
    }

    /// Returns the password before the host, decoded, unless it is empty.
    #[must_use]
    pub fn password(&self) -> Option<Vec<u8>> {
        self.parts.password().map(|password| percent_decode_str(password).collect())
    }

    /// Returns whether the text of the address may contain a password or a token. A user without a password counts,
    /// because Redis takes it for the password.
    #[must_use]
    pub fn may_contain_secret(&self) -> bool {
        self.parts.userinfo.is_some() || self.shown.is_hidden() || self.given.iter().any(Parameter::is_secret)
    }

    /// Takes all hosts. An address with `//` has at least one, whose name may be empty.
    pub fn take_hosts(&mut self) -> Result<Vec<Host>, InvalidUrl> {
        self.others.clear();
        let hosts = self.parts.hosts.iter().map(|host| Host::parse(host));
        hosts.collect::<Option<_>>().ok_or_else(|| self.wrong("names no host"))
    }

    /// Returns the path without its first slash, decoded. `part` says what the path is, such as "database".
    pub fn path(&self, part: &str) -> Result<String, InvalidUrl> {
        let path = self.url.path();
        self.decode(path.strip_prefix('/').unwrap_or(path), part)
    }

    fn decode(&self, text: &str, part: &str) -> Result<String, InvalidUrl> {
        let decoded = percent_decode_str(text).decode_utf8();
        decoded.map(Into::into).map_err(|_| self.wrong(format!("has a {part} that is not UTF-8: write `%` as `%25`")))
    }

    /// Rejects a part after `#`. The message does not show it, because it may be the rest of a password.
    pub fn refuse_fragment(&self) -> Result<(), InvalidUrl> {
        let reason = "has a part after `#`, which means nothing here: in a password or a name, write `#` as `%23`";
        if self.parts.fragment.is_some() { Err(self.wrong(reason)) } else { Ok(()) }
    }

    /// Returns the value of a parameter, and leaves it in the address.
    #[must_use]
    pub fn peek(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|given| given.name == name).map(|given| given.value.as_str())
    }

    /// Reads `+` as a plus sign instead of a space, in all parameters but these.
    pub fn keep_plus_signs_except_in(&mut self, names: &[&str]) {
        for parameter in self.parameters.iter_mut().filter(|given| !names.contains(&given.name.as_str())) {
            parameter.value.clone_from(&parameter.literal);
        }
    }

    /// Drops the parameters of other clients that `store` ignores. Fails at one that tasklock spells differently.
    pub fn drop_foreign_parameters(&mut self, store: Store) -> Result<(), InvalidUrl> {
        for parameter in mem::take(&mut self.parameters) {
            if !foreign::may_drop(store, &parameter).map_err(|reason| self.wrong(reason))? {
                self.parameters.push(parameter);
            }
        }
        Ok(())
    }

    /// Takes the parameters listed in `known`, in that order, and applies each to `config` by calling `set`.
    pub fn configure<C>(
        &mut self,
        config: C,
        known: &[&'static str],
        set: impl Fn(C, &str, &str) -> Result<C, LockError>,
    ) -> Result<C, LockError> {
        known.iter().try_fold(config, |config, name| match self.take(name) {
            Some(value) => set(config, name, &value),
            None => Ok(config),
        })
    }

    /// Rejects hosts and parameters that the backend has not taken, and a parameter inside the value of another.
    pub fn finish(&self) -> Result<(), InvalidUrl> {
        if !self.others.is_empty() {
            return Err(self.wrong(format!("names several hosts, but `{}` supports only one", self.parts.scheme)));
        }
        if let Some(Scheme { store, .. }) = self.scheme() {
            for parameter in &self.given {
                if let Some(other) = foreign::swallowed(store, parameter, &self.known) {
                    let separator = if self.is_keywords { "spaces, and write an empty value as `''`" } else { "`&`" };
                    return Err(self.wrong(parameter.has_swallowed(other, separator)));
                }
            }
        }
        let Some(parameter) = self.parameters.first() else { return Ok(()) };
        let advice = foreign::advice(&self.parts.scheme, &parameter.name);
        let escaping =
            if self.is_keywords { "put a value with spaces in single quotes" } else { "write `&` there as `%26`" };
        Err(self.wrong(parameter.unknown(&self.known, advice.as_deref(), escaping)))
    }

    /// Returns the redacted address, for use in messages.
    #[must_use]
    pub fn shown(&self) -> &Shown {
        &self.shown
    }
}

/// Rewrites syntax that a store's native tools accept but a URL does not allow, such as `#` in a password.
fn normalize_syntax(text: &str) -> String {
    let text = text.replace(['\t', '\n', '\r'], "");
    let Some((scheme, rest)) = text.split_once("://") else { return text };
    let store = description(scheme);
    match rest.split_once('@') {
        _ if store.opaque_host.is_some_and(|start| rest.starts_with(start)) => format!("{scheme}:///{rest}"),
        Some((userinfo, after)) if store.has_lax_password && is_userinfo(userinfo) => {
            format!("{scheme}://{}@{after}", userinfo.replace('?', "%3F").replace('#', "%23"))
        }
        _ => text,
    }
}

/// Returns whether the text before the first `@` is a user with a password, and not `db:5432?user=me`.
fn is_userinfo(text: &str) -> bool {
    let (place, query) = text.split_once('?').unwrap_or((text, ""));
    let last = parameters::of_query(&format!("{query}@"), false).pop();
    let is_in_value = last.is_some_and(|last| !ambiguity::has_stray_at_sign(&last));
    place.contains(':') && !text.contains('/') && !is_in_value
}

/// Formats the address for messages, using only the parts that cannot contain a secret.
fn harmless(parts: &Parts, parameters: &[Parameter], is_keywords: bool) -> String {
    let store = description(&parts.scheme);
    let is_place = |given: &&Parameter| store.place.contains(&given.name.as_str());
    let place: Vec<_> =
        parameters.iter().filter(is_place).map(|given| format!("{}={}", given.name, given.value)).collect();
    let Parts { scheme, hosts, path, .. } = parts;
    match (hosts.is_empty(), place.is_empty()) {
        (_, false) if is_keywords => place.join(" "),
        (false, true) => format!("{scheme}://{}{path}", hosts.join(",")),
        (false, false) => format!("{scheme}://{}{path}?{}", hosts.join(","), place.join("&")),
        _ if store.is_reserved || path.is_empty() || hint::server(&format!("{scheme}:{path}")).is_some() => {
            format!("{scheme}:{path}")
        }
        // This may be `user:password`.
        _ => HIDDEN_ADDRESS.to_owned(),
    }
}

/// Omits the user, password and parameters, because errors appear in logs.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.shown.as_str())
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({self})")
    }
}
