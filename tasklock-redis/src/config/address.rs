//! Reads the parts of an address that come before and after its parameters.

use std::{path::PathBuf, sync::Arc};

use tasklock_connect::{Address, Host, Login, Scheme, Shown, Tls, Verify};
use tasklock_core::errors::InvalidUrl;

/// Takes the hosts, each as `host:port`.
pub(super) fn hosts(address: &mut Address, default_port: u16) -> Result<Vec<Arc<str>>, InvalidUrl> {
    let hosts = address.take_hosts()?;
    if hosts.is_empty() || hosts.iter().any(|host| host.name.is_empty()) {
        return Err(address.wrong("names no host"));
    }
    Ok(hosts
        .into_iter()
        .map(|host| Host { port: host.port.or(Some(default_port)), ..host }.to_string().into())
        .collect())
}

pub(super) fn socket(address: &Address) -> Result<PathBuf, InvalidUrl> {
    address.url().to_file_path().map_err(|()| address.wrong("names no socket; write `redis+unix:///path/to/socket`"))
}

/// Reads the database in the path.
pub(super) fn database(address: &Address) -> Result<u32, InvalidUrl> {
    let path = address.path("database")?;
    if path.is_empty() {
        return Ok(0);
    }
    let database = number_of_database(address.shown(), &path)?;
    // Reject a conflict between the path and `db=`, because other clients disagree on which takes precedence.
    if address.peek("db").is_some_and(|other| other.parse() != Ok(database)) {
        return Err(address.wrong("names two databases: remove `db=` or the number after the host"));
    }
    Ok(database)
}

pub(super) fn number_of_database(shown: &Shown, text: &str) -> Result<u32, InvalidUrl> {
    text.parse().map_err(|_| shown.wrong("has a database that is no number: write 0 or more"))
}

pub(super) fn login(address: &Address) -> Result<Login, InvalidUrl> {
    let has = |name| address.peek(name).is_some();
    if [address.password().is_some(), has("password"), has("pass")].into_iter().filter(|has| *has).count() > 1 {
        return Err(address.wrong("has two passwords: remove one of them"));
    }
    if has("sentinel_pass") && has("sentinel_password_file") {
        return Err(address.wrong("has `sentinel_pass` and `sentinel_password_file`: remove one of them"));
    }
    Login::of(address)
}

/// Returns the TLS settings, if the scheme uses TLS. Accepts `#insecure`, as the crate `redis` does.
pub(super) fn tls(address: &Address, scheme: Scheme) -> Result<Option<Tls>, InvalidUrl> {
    let is_insecure = address.url().fragment() == Some("insecure");
    if !is_insecure {
        address.refuse_fragment()?;
    }
    if !scheme.tls {
        let reason = "has `#insecure`, which needs TLS: write `rediss://`, or remove the part after `#`";
        return if is_insecure { Err(address.wrong(reason)) } else { Ok(None) };
    }
    if !cfg!(feature = "tls") {
        return Err(address.wrong("TLS needs the feature `tls` of tasklock-redis, `redis-tls` of tasklock"));
    }
    let mut tls = Tls::default();
    if is_insecure {
        tls.verify = Verify::Nothing;
    }
    Ok(Some(tls))
}
