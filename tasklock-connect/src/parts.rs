//! Splits a URL into its parts. Unlike the crate `url`, it accepts several hosts, and a user without a host.

use std::{fmt, net::Ipv6Addr};

use url::{ParseError, Url};

/// The parts of `scheme://userinfo@host,host/path?query#fragment`, as written.
#[derive(Clone, Default)]
pub(super) struct Parts {
    pub(super) scheme: String,
    pub(super) userinfo: Option<String>,
    /// Empty if the address has no `//`. Otherwise there is at least one host, which may be an empty string.
    pub(super) hosts: Vec<String>,
    pub(super) path: String,
    pub(super) query: String,
    pub(super) fragment: Option<String>,
}

impl Parts {
    /// Returns `None` if the text does not begin with a scheme.
    pub(super) fn of(text: &str) -> Option<Parts> {
        let (scheme, rest) = text.split_once(':')?;
        let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        let (rest, fragment) = rest.split_once('#').map_or((rest, None), |(rest, fragment)| (rest, Some(fragment)));
        let (mut path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut parts = Parts {
            scheme: is_scheme.then(|| scheme.to_ascii_lowercase())?,
            query: query.to_owned(),
            fragment: fragment.map(str::to_owned),
            ..Parts::default()
        };
        if let Some(rest) = path.strip_prefix("//") {
            let mut hosts;
            (hosts, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            // A password may contain any character, but a host contains no `@`.
            if let Some((userinfo, rest)) = hosts.rsplit_once('@') {
                (parts.userinfo, hosts) = (Some(userinfo.to_owned()), rest);
            }
            parts.hosts = hosts.split(',').map(str::to_owned).collect();
        }
        parts.path = path.to_owned();
        Some(parts)
    }

    /// Returns the URL of the first host. Without a host, a URL can have neither user nor port.
    pub(super) fn url(&self) -> Result<Url, ParseError> {
        let mut text = format!("{}:", self.scheme);
        if let Some(host) = self.hosts.first() {
            text.push_str("//");
            if !Host::parse(host).is_some_and(|host| host.name.is_empty()) {
                text.extend(self.userinfo.iter().flat_map(|userinfo| [userinfo, "@"]));
                text.push_str(host);
            }
        }
        text.push_str(&self.path);
        if !self.query.is_empty() {
            text.extend(["?", &self.query]);
        }
        text.extend(self.fragment.iter().flat_map(|fragment| ["#", fragment]));
        Url::parse(&text)
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.userinfo.as_deref()?.split(':').next().filter(|user| !user.is_empty())
    }

    pub(super) fn password(&self) -> Option<&str> {
        Some(self.userinfo.as_deref()?.split_once(':')?.1).filter(|password| !password.is_empty())
    }
}

/// One host of an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Host {
    /// A host name or an IP address, without brackets. It may be empty, and may contain `%XX`.
    pub name: String,
    /// The port, if the address has one.
    pub port: Option<u16>,
}

impl Host {
    /// Reads `name`, `name:port`, `[::1]` or `[::1]:port`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Host> {
        let (name, port) = match text.strip_prefix('[') {
            Some(rest) => rest.split_once(']').filter(|(name, _)| name.parse::<Ipv6Addr>().is_ok())?,
            None => {
                let is_allowed = |c: char| c.is_alphanumeric() || "-._%~".contains(c);
                text.split_at(text.find(|c| !is_allowed(c)).unwrap_or(text.len()))
            }
        };
        let port = match port {
            "" | ":" => None,
            _ => Some(port.strip_prefix(':').filter(|port| !port.starts_with('+'))?.parse().ok()?),
        };
        Some(Host { name: name.to_owned(), port })
    }
}

/// Formats the host as in a URL, such as `db:5432` or `[::1]:5432`.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.contains(':') { write!(f, "[{}]", self.name) } else { f.write_str(&self.name) }?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// Checks that formatting a parsed host and parsing it again returns the same host.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    if let Some(host) = Host::parse(text) {
        assert_eq!(Host::parse(&host.to_string()), Some(host));
    }
}
