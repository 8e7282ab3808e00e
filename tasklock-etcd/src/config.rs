//! [`EtcdConfig`]: the settings of the client, and how they are parsed from an address.

use std::{fmt, sync::OnceLock, time::Duration};

use http::uri::Authority;
use tasklock_connect::{Address, CredentialsProvider, Host, Login, Shown, Store, Tls, Verify, certificate_and_key};
use tasklock_core::{
    LockError,
    errors::{InvalidOption, InvalidUrl},
};
use tasklock_record::RecordOptions;

use crate::layout::Folder;

const PORT: u16 = 2_379;
/// The default timeout, which is the same as in `etcdctl`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum and maximum timeout. The maximum is 10 s, because the backend drops a request after that time.
const TIMEOUT_RANGE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(10));

/// Address and connection settings of an etcd cluster.
///
/// `etcd://user:password@a:2379,b,c/folder` names members of **one** cluster. Only one host is required. The path is
/// the folder of the keys, by default `/tasklock/`. `etcds://` uses TLS.
///
/// | parameter | default | effect |
/// |---|---|---|
/// | `timeout=5s` | 5 s | longest time for a reply and for a connection attempt, 10 ms to 10 s |
/// | `cluster_id=cdf818194e3a8c32` | that of most hosts at `connect` | the only cluster that this client uses |
/// | `http_port=2382` | the port of the host | port of `--listen-client-http-urls`, for the store's time |
/// | `password_file=/path` | none | file with the password, which may change while clients run |
/// | `ca=/path.pem` | system authorities | TLS: trusted authorities |
/// | `cert=/path.pem`, `key=/path.pem` | none | TLS: certificate and key of this client |
/// | `clock_margin`, `queue` | 5 s, `on` | see [`RecordOptions`] |
///
/// `#insecure` at the end accepts every certificate of a server, with a warning.
///
/// # Examples
///
/// ```no_run
/// # mod tasklock { pub use tasklock_core::*; pub use tasklock_etcd as etcd; }
/// use tasklock::{Locker, etcd::EtcdConfig};
///
/// # async fn example() -> Result<(), tasklock::LockError> {
/// let config = EtcdConfig::from_url("etcds://a,b,c/shop?ca=/etc/etcd/ca.pem")?.credentials("shop", "hunter2");
/// let lock = Locker::builder(config.connect().await?).build()?;
/// # drop(lock); Ok(()) }
/// ```
#[derive(Clone)]
pub struct EtcdConfig {
    pub(crate) members: Vec<Member>,
    pub(crate) folder: Folder,
    pub(crate) shown: Shown,
    pub(crate) timeout: Duration,
    /// Set by the address, or by `connect`.
    pub(crate) cluster: OnceLock<u64>,
    pub(crate) http_port: Option<u16>,
    pub(crate) login: Login,
    pub(crate) tls: Option<Tls>,
    pub(crate) options: RecordOptions,
}

/// One host of the address.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) authority: Authority,
    pub(crate) shown: Shown,
}

impl EtcdConfig {
    /// Reads an address with its parameters.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] describes a mistake in the address, without its secrets.
    /// - [`LockError::InvalidOption`] means that the timeout is out of range.
    pub fn from_url(url: &str) -> Result<Self, LockError> {
        Address::read(url, Self::from_address)
    }

    /// Takes the hosts and the parameters of this backend from an address.
    #[doc(hidden)]
    pub fn from_address(address: &mut Address) -> Result<Self, LockError> {
        let has_tls = address.scheme_of(&[Store::Etcd])?.tls;
        let path = address.path("folder")?;
        if path.starts_with('/') || path.contains("//") {
            let reason = "has `//` in its folder: write the hosts without `http://`, as in `etcd://a,b,c/folder`";
            return Err(address.wrong(reason).into());
        }
        let members = members(address)?;
        let timeout = address.take_duration("timeout")?.unwrap_or(DEFAULT_TIMEOUT);
        if timeout < TIMEOUT_RANGE.0 || timeout > TIMEOUT_RANGE.1 {
            return Err(InvalidOption::new("timeout", timeout, "must be 10 ms to 10 s").into());
        }
        let mut login = Login::of(address)?;
        if let Some(path) = file(address, "password_file")? {
            login.set_file(path);
        }
        let tls = tls(address, has_tls)?;
        let options = RecordOptions::from_address(address)?;
        let folder = Folder::new(&path);
        let shown = address.shown().clone();
        let cluster = cluster_id(address)?.map(OnceLock::from).unwrap_or_default();
        let port = |text: String| text.parse().ok().filter(|port| *port != 0).ok_or("`http_port`: write 1 to 65535");
        let http_port = address.take("http_port").map(port).transpose().map_err(|reason| address.wrong(reason))?;
        Ok(EtcdConfig { members, folder, shown, timeout, cluster, http_port, login, tls, options })
    }

    /// Sets user and password, in place of those of the address.
    #[must_use]
    pub fn credentials(mut self, user: &str, password: &str) -> Self {
        self.login.set_user(user);
        self.login.set_password(password);
        self
    }

    /// Gets user and password from this provider for each login. This replaces the password of the address.
    #[must_use]
    pub fn credentials_from(mut self, provider: CredentialsProvider) -> Self {
        self.login.set_provider(provider);
        self
    }

    /// Uses only members of the cluster with this ID, and not the cluster of most hosts.
    #[must_use]
    pub fn cluster_id(mut self, id: u64) -> Self {
        self.cluster = id.into();
        self
    }

    /// Reads the store's time at this port of each host, for members with `--listen-client-http-urls`.
    #[must_use]
    pub fn http_port(mut self, port: u16) -> Self {
        self.http_port = Some(port);
        self
    }

    /// Sets the options that all stores of records share, in place of those of the address.
    #[must_use]
    pub fn options(mut self, options: RecordOptions) -> Self {
        self.options = options;
        self
    }

    /// Validates the certificate files before connecting, so that an invalid file is reported as a mistake in the
    /// address.
    pub(crate) fn check_certificates(&self) -> Result<(), InvalidUrl> {
        let Some(tls) = &self.tls else { return Ok(()) };
        tls.client_config().map_err(|reason| self.shown.wrong(reason))?;
        tls.warn_if_unchecked("etcd", &self.shown);
        Ok(())
    }

    /// Returns a hint on how to grant the user access to the folder.
    pub(crate) fn permission_hint(&self) -> String {
        let folder = if self.shown.is_hidden() { "FOLDER" } else { self.folder.as_str() }.escape_debug();
        format!("for a role of this user, run `etcdctl role grant-permission ROLE --prefix readwrite {folder}`")
    }
}

fn members(address: &mut Address) -> Result<Vec<Member>, InvalidUrl> {
    let hosts = address.take_hosts()?;
    let member = |host: Host| {
        if host.name.is_empty() {
            return Err(address.wrong("names no host: write `etcd://a,b,c`"));
        }
        let port = host.port.unwrap_or(PORT);
        let text = Host { port: Some(port), ..host.clone() }.to_string();
        let authority = text.parse().map_err(|_| address.wrong("has a host with `%` or with non-ASCII characters"))?;
        Ok(Member { name: host.name, port, authority, shown: address.shown().part(text) })
    };
    hosts.into_iter().map(member).collect()
}

/// Parses `cluster_id=` as a hexadecimal or decimal number. etcd logs the ID with up to 16 hexadecimal digits, and
/// `etcdctl` prints it as a longer decimal number.
fn cluster_id(address: &mut Address) -> Result<Option<u64>, InvalidUrl> {
    let Some(text) = address.take("cluster_id") else { return Ok(None) };
    let (digits, base) =
        text.strip_prefix("0x").map_or((&*text, if text.len() > 16 { 10 } else { 16 }), |digits| (digits, 16));
    let id = u64::from_str_radix(digits, base).ok().filter(|id| *id != 0);
    let reason = "`cluster_id`: write the `ClusterID` of `etcdctl endpoint status --write-out=fields`";
    id.map(Some).ok_or_else(|| address.wrong(reason))
}

fn file(address: &mut Address, name: &'static str) -> Result<Option<String>, InvalidUrl> {
    match address.take(name) {
        Some(path) if path.is_empty() => Err(address.wrong(format!("`{name}` is empty"))),
        path => Ok(path),
    }
}

fn tls(address: &mut Address, has_tls: bool) -> Result<Option<Tls>, InvalidUrl> {
    let is_insecure = address.url().fragment() == Some("insecure");
    if !is_insecure {
        address.refuse_fragment()?;
    }
    if !has_tls {
        let given = ["ca", "cert", "key"].into_iter().find(|name| address.peek(name).is_some());
        return match given.or(is_insecure.then_some("#insecure")) {
            Some(name) => Err(address.wrong(format!("has `{name}`, which needs TLS: write `etcds://`"))),
            None => Ok(None),
        };
    }
    let mut tls = Tls::default();
    tls.authorities = file(address, "ca")?.map(Into::into);
    tls.certificate = file(address, "cert")?.map(Into::into);
    tls.key = file(address, "key")?.map(Into::into);
    certificate_and_key(tls.certificate.as_ref(), tls.key.as_ref(), "`cert` and `key`")
        .map_err(|reason| address.wrong(reason))?;
    if is_insecure {
        tls.verify = Verify::Nothing;
    }
    Ok(Some(tls))
}

/// Omits the user, the password and the file paths.
impl fmt::Debug for EtcdConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut config = f.debug_struct("EtcdConfig");
        config.field("address", &self.shown).field("timeout", &self.timeout).field("options", &self.options);
        config.finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_get_the_default_port() {
        let config = EtcdConfig::from_url("etcd://a,b:1,[::1]/shop%20locks").unwrap();
        let hosts: Vec<_> = config.members.iter().map(|member| member.authority.as_str()).collect();
        assert_eq!((hosts, config.folder.as_str()), (vec!["a:2379", "b:1", "[::1]:2379"], "/shop locks/"));
    }

    #[test]
    fn a_cluster_id_is_hexadecimal_or_decimal() {
        for id in ["cdf818194e3a8c32", "0xcdf818194e3a8c32", "14841639068965178418"] {
            let config = EtcdConfig::from_url(&format!("etcd://a?cluster_id={id}")).unwrap();
            assert_eq!(config.cluster.get(), Some(&0xcdf8_1819_4e3a_8c32));
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (address, message) in [
            ("etcd://", "names no host"),
            ("etcd://a,,b", "names no host"),
            ("etcd://a,b%20c", "has a host with `%`"),
            ("etcd://http://a:2379,http://b:2379", "without `http://`"),
            ("etcd://a?ca=/ca.pem", "write `etcds://`"),
            ("etcd://a#insecure", "write `etcds://`"),
            ("etcds://a#other", "after `#`"),
            ("etcds://a?cert=/a.pem", "`cert` and `key` must be used together"),
            ("etcds://a?ca=", "`ca` is empty"),
            ("etcd://a?cluster_id=prod", "`ClusterID`"),
            ("etcd://a?http_port=0", "1 to 65535"),
            ("etcd://a?timeout=11s", "10 ms to 10 s"),
            ("etcd://a?timeuot=1s", "did you mean `timeout`"),
            ("etcd://me:secret@a?password_file=/a", "remove one of them"),
            ("redis://a", "known: etcd, etcds"),
        ] {
            let error = EtcdConfig::from_url(address).unwrap_err().to_string();
            assert!(error.contains(message), "{address}: {error}");
        }
    }
}
