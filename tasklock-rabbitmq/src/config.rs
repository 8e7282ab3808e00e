//! The address of the broker, and the settings of the connection.

mod parameters;

use std::{fmt, time::Duration};

use lapin::uri::SASLMechanism;
use tasklock_connect::{Address, CredentialsProvider, Host, Login, Shown, Store, Tls};
use tasklock_core::{
    LockError,
    errors::{InvalidOption, InvalidUrl},
};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_RANGE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(60));
const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(15);
const HEARTBEAT_RANGE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
const DEFAULT_GRACE: Duration = Duration::from_millis(25);
const GRACE_RANGE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(10));
const DEFAULT_RECHECK: Duration = Duration::from_secs(30);
const RECHECK_RANGE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3600));
const DEFAULT_CHANNELS: usize = 2000;
const MAX_CHANNELS: usize = 65_000;
const PARAMETERS: [&str; 22] = [
    "timeout",
    "heartbeat",
    "grace",
    "recheck",
    "channels",
    "connection_timeout",
    "channel_max",
    "frame_max",
    "auth_mechanism",
    "password_file",
    "ca",
    "cacertfile",
    "system_roots",
    "cert",
    "certfile",
    "key",
    "keyfile",
    "password",
    "verify",
    "server_name_indication",
    "fail_if_no_peer_cert",
    "depth",
];

/// Address and connection settings of a RabbitMQ broker.
///
/// Needs the feature `rabbitmq`.
///
/// `amqp://user:password@host:5672/vhost` names the broker. Only the host is required. The defaults are `guest`,
/// `guest`, 5672 and `/`. `amqps://` uses TLS and port 5671. `amqp://a,b,c` names several nodes of one cluster.
///
/// | parameter | default | effect |
/// |---|---|---|
/// | `timeout` | 5 s | longest time for a reply and for a connection attempt, 10 ms to 60 s |
/// | `heartbeat` | 15 s | the broker notices a dead connection after two to three heartbeats, 1 s to 60 s each |
/// | `grace` | 25 ms | how long a try waits for the lock after the reply of the broker, 1 ms to 10 s |
/// | `recheck` | 30 s | time after which a waiter or holder checks that the broker still has the lock, 1 s to 1 h |
/// | `channels` | 2000 | highest number of locks that are held or waited for, 1 to 65000 |
/// | `password_file` | none | a file with the password, read for each connection |
/// | `ca` or `cacertfile` | none | TLS: a file of trusted CAs, which replace the system's unless `system_roots=true` |
/// | `cert` or `certfile`, `key` or `keyfile` | none | TLS: the certificate of this client, and its key |
///
/// The other parameters of RabbitMQ's own addresses work, too: see the manual's page "Settings".
///
/// **Keep the ttl of leases at two heartbeats or less**, as by default. Then a holder that was paused knows that it has
/// lost the lock when it continues.
///
/// # Examples
///
/// ```
/// # mod tasklock { pub use tasklock_core::*; pub use tasklock_rabbitmq::*; }
/// use tasklock::RabbitConfig;
///
/// let config = RabbitConfig::from_url("amqp://localhost/jobs?heartbeat=10s")?;
/// # drop(config);
/// let error = RabbitConfig::from_url("amqp://me:hunter2@localhost/a/b").unwrap_err().to_string();
/// assert!(error.contains("virtual host") && !error.contains("hunter2")); // errors contain no password
/// # Ok::<(), tasklock::LockError>(())
/// ```
#[derive(Clone)]
pub struct RabbitConfig {
    /// The hosts of the address. Never empty.
    pub(crate) hosts: Vec<Host>,
    pub(crate) vhost: String,
    pub(crate) login: Login,
    pub(crate) mechanism: SASLMechanism,
    pub(crate) tls: Option<Tls>,
    pub(crate) server_name: ServerName,
    pub(crate) shown: Shown,
    pub(crate) channel_max: Option<u16>,
    connect_timeout: Option<Duration>,
    timeout: Duration,
    heartbeat: Duration,
    grace: Duration,
    recheck: Duration,
    channels: usize,
}

/// The name that the client sends in TLS, and expects in the broker's certificate.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum ServerName {
    FromHost,
    Other(String),
    Disabled,
}

impl RabbitConfig {
    /// Reads an address with its parameters.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] describes a mistake in the address, without its secrets.
    /// - [`LockError::InvalidOption`] means that a setting is out of range.
    pub fn from_url(url: &str) -> Result<Self, LockError> {
        Address::read(url, Self::from_address)
    }

    /// Takes the hosts and the parameters of RabbitMQ out of an address.
    #[doc(hidden)]
    pub fn from_address(address: &mut Address) -> Result<Self, LockError> {
        let scheme = address.scheme_of(&[Store::RabbitMq])?;
        address.refuse_fragment()?;
        let hosts = address.take_hosts()?;
        if hosts.is_empty() || hosts.iter().any(|host| host.name.is_empty()) {
            return Err(address.wrong("names no host").into());
        }
        let config = RabbitConfig {
            hosts,
            vhost: virtual_host(address)?,
            login: Login::of(address)?,
            mechanism: SASLMechanism::Plain,
            tls: scheme.tls.then(Tls::default),
            server_name: ServerName::FromHost,
            shown: address.shown().clone(),
            channel_max: None,
            connect_timeout: None,
            timeout: DEFAULT_TIMEOUT,
            heartbeat: DEFAULT_HEARTBEAT,
            grace: DEFAULT_GRACE,
            recheck: DEFAULT_RECHECK,
            channels: DEFAULT_CHANNELS,
        };
        address.configure(config, &PARAMETERS, Self::parameter)
    }

    /// Gets user and password from this provider for each connection, instead of from the address.
    ///
    /// If the credentials have a [`valid_for`](tasklock_connect::Credentials::valid_for), the open connection gets
    /// each new password before the old one expires. The broker needs this for OAuth 2 tokens.
    #[must_use]
    pub fn credentials_from(mut self, provider: CredentialsProvider) -> Self {
        self.login.set_provider(provider);
        self
    }

    /// Sets the longest time for a reply and for a connection attempt: 5 s by default, and 10 ms to 60 s.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `timeout` is out of range.
    pub fn timeout(mut self, timeout: Duration) -> Result<Self, LockError> {
        self.timeout = check_range("timeout", timeout, TIMEOUT_RANGE)?;
        Ok(self)
    }

    /// Sets the time between heartbeats: 15 s by default, and whole seconds from 1 to 60. The broker may choose a
    /// shorter time.
    ///
    /// The broker notices a dead connection after two to three heartbeats.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `heartbeat` is out of range.
    pub fn heartbeat(mut self, heartbeat: Duration) -> Result<Self, LockError> {
        self.heartbeat = check_range("heartbeat", heartbeat, HEARTBEAT_RANGE)?;
        if heartbeat.subsec_nanos() > 0 {
            return Err(InvalidOption::new("heartbeat", heartbeat, "use whole seconds").into());
        }
        Ok(self)
    }

    /// Sets how long a try waits for the lock after the reply of the broker: 25 ms by default, and 1 ms to 10 s.
    ///
    /// The broker cannot reply that a lock is held. If the lock does not arrive in this time, the try reports it as
    /// held.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `grace` is out of range.
    pub fn grace(mut self, grace: Duration) -> Result<Self, LockError> {
        self.grace = check_range("grace", grace, GRACE_RANGE)?;
        Ok(self)
    }

    /// Sets the time after which a waiter checks that the broker still has the lock: 30 s by default, and 1 s to 1 h.
    ///
    /// After this time, or after 30 s if that is sooner, a holder also restarts the broker's consumer timeout.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `recheck` is out of range.
    pub fn recheck(mut self, recheck: Duration) -> Result<Self, LockError> {
        self.recheck = check_range("recheck", recheck, RECHECK_RANGE)?;
        Ok(self)
    }

    /// Sets the highest number of locks that are held or waited for: 2000 by default, and 1 to 65000.
    ///
    /// Each of these locks needs a channel of the connection. The broker's `channel_max` less eight is a limit, too.
    /// Beyond the limit, acquisitions fail with the source [`ChannelsInUse`](crate::ChannelsInUse).
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `channels` is out of range.
    pub fn channels(mut self, channels: usize) -> Result<Self, LockError> {
        if !(1..=MAX_CHANNELS).contains(&channels) {
            return Err(InvalidOption::new("channels", channels, format!("use 1 to {MAX_CHANNELS}")).into());
        }
        self.channels = channels;
        Ok(self)
    }

    /// Checks the settings of TLS and their files, before the first connection.
    pub(crate) fn check_tls(&self) -> Result<(), InvalidUrl> {
        if self.mechanism == SASLMechanism::External && self.tls.as_ref().is_none_or(|tls| tls.certificate.is_none()) {
            return Err(self.shown.wrong("`auth_mechanism=external` needs `amqps://` with `certfile` and `keyfile`"));
        }
        let Some(tls) = &self.tls else { return Ok(()) };
        tls.warn_if_unchecked("rabbitmq", &self.shown);
        tls.client_config().map(drop).map_err(|why| self.shown.wrong(why))
    }

    /// Returns the address of one host, for messages.
    pub(crate) fn show(&self, host: &Host) -> Shown {
        if self.hosts.len() == 1 { self.shown.clone() } else { self.shown.part(host.to_string()) }
    }

    /// Returns the longest time for a connection attempt to one host.
    pub(crate) fn connect_timeout(&self) -> Duration {
        self.connect_timeout.unwrap_or(self.timeout)
    }

    pub(crate) fn reply_timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn requested_heartbeat(&self) -> Duration {
        self.heartbeat
    }

    pub(crate) fn try_grace(&self) -> Duration {
        self.grace
    }

    pub(crate) fn recheck_interval(&self) -> Duration {
        self.recheck
    }

    pub(crate) fn max_channels(&self) -> usize {
        self.channels
    }
}

/// Shows no secrets.
impl fmt::Debug for RabbitConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitConfig")
            .field("address", &self.shown)
            .field("timeout", &self.timeout)
            .field("heartbeat", &self.heartbeat)
            .field("grace", &self.grace)
            .field("recheck", &self.recheck)
            .field("channels", &self.channels)
            .finish_non_exhaustive()
    }
}

fn virtual_host(address: &Address) -> Result<String, InvalidUrl> {
    let name = match address.url().path() {
        // Celery writes two slashes for the default.
        "" | "/" | "//" => return Ok("/".to_owned()),
        path if path.matches('/').count() > 1 => {
            let reason =
                "has several parts after the host; a virtual host is one part: write a slash in its name as `%2f`";
            return Err(address.wrong(reason));
        }
        _ => address.path("virtual host")?,
    };
    if name.len() > 255 {
        return Err(address.wrong(format!("names a virtual host of {} bytes; the limit is 255", name.len())));
    }
    Ok(name)
}

fn check_range(
    option: &'static str,
    value: Duration,
    (min, max): (Duration, Duration),
) -> Result<Duration, InvalidOption> {
    if value < min || value > max {
        return Err(InvalidOption::new(option, value, format!("use {min:?} to {max:?}")));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(url: &str) -> RabbitConfig {
        RabbitConfig::from_url(url).unwrap_or_else(|e| panic!("{url}: {e}"))
    }

    #[test]
    fn addresses_have_defaults() {
        let config = parsed("amqps://m%40e:p%40ss%2f@[::1],b:7/team%2fa?heartbeat=5s&channels=7&ca=/ca.pem");
        let hosts: Vec<_> = config.hosts.iter().map(|host| (host.name.as_str(), host.port)).collect();
        assert_eq!(hosts, [("::1", None), ("b", Some(7))]);
        assert_eq!((config.login.user(), config.vhost.as_str()), (Some("m@e"), "team/a"));
        for url in ["amqp://broker", "amqp://h:1/", "amqp://h/%2f", "amqp://h//"] {
            assert_eq!(parsed(url).vhost, "/", "{url}");
        }
    }

    /// These addresses follow RabbitMQ's specification of query parameters.
    #[test]
    fn the_parameters_of_rabbitmq_have_its_units() {
        let config = parsed("amqp://h?heartbeat=30&connection_timeout=10000&channel_max=100&frame_max=131072");
        assert_eq!((config.heartbeat, config.connect_timeout()), (Duration::from_secs(30), Duration::from_secs(10)));
        assert_eq!((config.channel_max, config.timeout), (Some(100), DEFAULT_TIMEOUT));
        let config = parsed(
            "amqps://h?cacertfile=/ca.pem&certfile=/c.pem&keyfile=/k.pem&verify=verify_peer&server_name_indication=mq\
             &fail_if_no_peer_cert=true&depth=2&auth_mechanism=EXTERNAL",
        );
        let tls = config.tls.unwrap();
        assert_eq!(
            [tls.authorities, tls.certificate, tls.key],
            ["/ca.pem", "/c.pem", "/k.pem"].map(|path| Some(path.into()))
        );
        assert!(tls.verify == Tls::default().verify && config.mechanism == SASLMechanism::External);
    }

    #[test]
    fn errors_name_the_value_and_its_limit() {
        let secret = "amqp://user:hunter2@host";
        for (url, expected) in [
            ("nonsense hunter2", "is not a URL"),
            ("http://user:hunter2@host", "unknown scheme `http`; known: amqp, amqps"),
            ("amqp:///vhost", "names no host"),
            (&format!("{secret}/a/b"), "write a slash in its name as `%2f`"),
            (&format!("{secret}/%ff"), "not UTF-8"),
            (&format!("{secret}/{}", "x".repeat(256)), "256 bytes; the limit is 255"),
            (&format!("{secret}#frag"), "after `#`"),
            (&format!("{secret}?timeout=9ms"), "10ms to 60s"),
            (&format!("{secret}?timeout=soon"), "is not a duration"),
            (&format!("{secret}?heartbeat=0s"), "1s to 60s"),
            (&format!("{secret}?heartbeat=1500ms"), "whole seconds"),
            (&format!("{secret}?heartbeat=0"), "1s to 60s"),
            (&format!("{secret}?connection_timeout=5"), "10ms to 600s"),
            (&format!("{secret}?channel_max=70000"), "up to 65535"),
            (&format!("{secret}?auth_mechanism=kerberos"), "write `plain`"),
            (&format!("{secret}?password_file=/p"), "remove one of them"),
            (&format!("{secret},"), "names no host"),
            ("amqps://host?password=hunter2", "openssl pkey"),
            ("amqps://host?verify=true", "`verify_peer` or `verify_none`"),
            ("amqps://host?ca=/a&cacertfile=/b", "remove one of them"),
            (&format!("{secret}?grace=1h"), "1ms to 10s"),
            (&format!("{secret}?recheck=1ms"), "1s to 3600s"),
            (&format!("{secret}?channels=0"), "1 to 65000"),
            (&format!("{secret}?channels=many"), "is not a number"),
            (&format!("{secret}?ca=/x.pem"), "amqps"),
            (&format!("{secret}?grace=1s&grace=2s"), "` twice"),
            (&format!("{secret}?hartbeat=5s"), "`hartbeat`, did you mean `heartbeat`?"),
        ] {
            let error = RabbitConfig::from_url(url).unwrap_err();
            assert!(!error.is_retryable(), "{url}");
            let shown = format!("{error} {error:?}");
            assert!(shown.contains(expected), "{url}: {shown}");
            assert!(!shown.contains("hunter2"), "{shown}");
        }
        assert!(!format!("{:?}", RabbitConfig::from_url(secret).unwrap()).contains("hunter2"));
    }
}
