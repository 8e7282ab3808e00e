//! The address of the server, and the settings of the connections.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use tasklock_core::{
    __private::split_hosts,
    LockError,
    errors::{InvalidOption, InvalidUrl},
};
use tokio_postgres::{Config, config::SslMode};
use url::Url;

use crate::pool::Pool;

const TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUTS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(60));
const CONNECTIONS: usize = 4;
const MOST_CONNECTIONS: usize = 100;
/// A dead connection is noticed after about this time, also between two statements.
const KEEPALIVE: Duration = Duration::from_secs(10);
const OWN: [&str; 6] = ["connections", "direct", "migrate", "sslmode", "sslrootcert", "timeout"];
/// The parameters of libpq that `tokio-postgres` reads.
const LIBPQ: [&str; 16] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "dbname",
    "host",
    "hostaddr",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "options",
    "password",
    "port",
    "target_session_attrs",
    "user",
];
const NO_TLS: &str = "TLS needs the feature `tls` of tasklock-postgres, `postgres-tls` of tasklock";
const ALL: [&str; 22] = {
    let mut all = [""; 22];
    let mut at = 0;
    while at < all.len() {
        all[at] = if at < OWN.len() { OWN[at] } else { LIBPQ[at - OWN.len()] };
        at += 1;
    }
    all
};

/// Address and connection settings of a PostgreSQL server.
///
/// `postgres://user:password@host:5432/database` names the server, as for `psql`. The parameters of libpq work, too, for example
/// `?host=/run/postgresql` for a unix socket. With several hosts (`postgres://a,b/database`), tasklock uses the primary server.
///
/// | parameter | default | effect |
/// |---|---|---|
/// | `sslmode` | `prefer` | `disable`, `prefer`, `require` (encrypted), `verify-full` (encrypted, and the certificate is checked); all but the first two need the feature `postgres-tls` |
/// | `sslrootcert=/path.pem` | none | trusted authorities in addition to those of the system; the certificate is then checked |
/// | `direct=postgres://…` | none | the address of the server itself, if this address belongs to a connection pooler |
/// | `connections` | 4 | highest number of connections for statements, 1 to 100; one more receives notifications |
/// | `timeout` | 5 s | longest time for a reply and for a connection attempt, 10 ms to 60 s |
/// | `migrate` | `false` | `true` creates or upgrades the schema, as [`migrate`](PostgresConfig::migrate) does |
///
/// # Examples
///
/// ```
/// # mod tasklock { pub use tasklock_core::*; pub mod postgres { pub use tasklock_postgres::*; } }
/// use tasklock::postgres::PostgresConfig;
///
/// let config = PostgresConfig::from_url("postgres://service@localhost/shop?connections=8")?;
/// # drop(config);
/// # Ok::<(), tasklock::LockError>(())
/// ```
#[derive(Clone)]
pub struct PostgresConfig {
    /// The address without parameters. It may contain the password.
    base: String,
    /// Parameters of libpq, encoded for a URL.
    query: String,
    shown: String,
    pub(crate) server: Config,
    direct: Option<Box<PostgresConfig>>,
    pub(crate) connections: usize,
    pub(crate) timeout: Duration,
    pub(crate) migrate: bool,
    pub(crate) encryption: Encryption,
    pub(crate) pool: Option<Arc<dyn Pool>>,
}

/// What the address says about TLS.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "tls"), allow(dead_code))]
pub(crate) struct Encryption {
    pub(crate) verifies: bool,
    pub(crate) authorities: Option<PathBuf>,
}

impl PostgresConfig {
    /// Reads an address with its parameters.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] describes a mistake in the address, without its secrets.
    /// - [`LockError::InvalidOption`] means that a setting is out of range.
    pub fn from_url(url: &str) -> Result<Self, LockError> {
        let (url, others) = split_hosts(url.trim());
        // Not even the text of a broken address is shown: it may contain a password.
        let broken =
            |e| InvalidUrl::new("the address", format!("is not a URL ({e}): write `postgres://localhost/database`"));
        let url = Url::parse(&url).map_err(broken)?;
        let mut config = Self::from_hosts(&url, &others)?;
        let mut given = Vec::new();
        for (name, value) in url.query_pairs() {
            if given.contains(&name) {
                return Err(config.wrong(format!("the parameter `{name}` is given twice")).into());
            }
            config = config.parameter(&name, &value)?;
            given.push(name);
        }
        Ok(config)
    }

    /// Reads an address without its parameters. `url` contains the first host, and `others` the rest, as written. Set the
    /// parameters with [`parameter`](PostgresConfig::parameter).
    ///
    /// # Errors
    ///
    /// As [`from_url`](PostgresConfig::from_url).
    pub fn from_hosts(url: &Url, others: &[String]) -> Result<Self, LockError> {
        let others: String = others.iter().map(|other| format!(",{other}")).collect();
        let (host, port) = (url.host_str().unwrap_or_default(), url.port().map(|port| format!(":{port}")));
        let hosts = format!("{host}{}{others}", port.unwrap_or_default());
        // A host contains no `@`. This is part of a password that was not escaped.
        let shown = format!("postgres://{}{}", if hosts.contains('@') { "…" } else { &hosts }, url.path());
        let wrong = |reason: &str| Err(InvalidUrl::new(shown.clone(), reason).into());
        if !matches!(url.scheme(), "postgres" | "postgresql") {
            return wrong(&format!("unknown scheme `{}`; known: postgres, postgresql", url.scheme()));
        }
        if url.fragment().is_some() {
            return wrong("has a part after `#`, which means nothing here");
        }
        let user = match (url.username(), url.password()) {
            ("", None) => String::new(),
            (user, None) => format!("{user}@"),
            (user, Some(password)) => format!("{user}:{password}@"),
        };
        let mut config = PostgresConfig {
            base: format!("postgres://{user}{hosts}{}", url.path()),
            query: String::new(),
            shown,
            server: Config::new(),
            direct: None,
            connections: CONNECTIONS,
            timeout: TIMEOUT,
            migrate: false,
            encryption: Encryption::default(),
            pool: None,
        };
        config.read_server()?;
        Ok(config)
    }

    /// Sets a parameter of the address by its name.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] if the parameter is unknown, or if its value is invalid.
    /// - [`LockError::InvalidOption`] if the value is out of range.
    pub fn parameter(mut self, name: &str, value: &str) -> Result<Self, LockError> {
        let wrong = |config: &Self, advice: &str| Err(config.wrong(format!("`{name}={value}`: {advice}")).into());
        match name {
            "connections" => match value.parse() {
                Ok(connections) => self.connections(connections),
                Err(_) => wrong(&self, "write a number"),
            },
            "direct" => {
                self.direct = Some(Box::new(PostgresConfig::from_url(value)?));
                Ok(self)
            }
            "migrate" => match value {
                "true" | "false" => {
                    self.migrate = value == "true";
                    Ok(self)
                }
                _ => wrong(&self, "write `true` or `false`"),
            },
            "sslmode" => {
                let mode = match value {
                    "disable" => SslMode::Disable,
                    "allow" | "prefer" => SslMode::Prefer,
                    _ if !cfg!(feature = "tls") => {
                        return wrong(&self, NO_TLS);
                    }
                    "require" => SslMode::Require,
                    // The name of the server is checked as well, because an authority signs many servers.
                    "verify-ca" | "verify-full" => {
                        self.encryption.verifies = true;
                        SslMode::Require
                    }
                    _ => return wrong(&self, "write `disable`, `prefer`, `require` or `verify-full`"),
                };
                self.server.ssl_mode(mode);
                Ok(self)
            }
            "sslrootcert" if !cfg!(feature = "tls") => wrong(&self, NO_TLS),
            "sslrootcert" => {
                self.encryption = Encryption { verifies: true, authorities: Some(value.into()) };
                Ok(self)
            }
            "timeout" => match humantime::parse_duration(value) {
                Ok(timeout) => self.timeout(timeout),
                Err(_) => wrong(&self, "write a time such as `5s` or `500ms`"),
            },
            _ if LIBPQ.contains(&name) => {
                let value = percent_encoding::utf8_percent_encode(value, percent_encoding::NON_ALPHANUMERIC);
                let separator = if self.query.is_empty() { '?' } else { '&' };
                self.query = format!("{}{separator}{name}={value}", self.query);
                self.read_server()?;
                Ok(self)
            }
            _ => Err(self.wrong(format!("unknown parameter `{name}`; known: {}", ALL.join(", "))).into()),
        }
    }

    /// Returns the names that [`parameter`](PostgresConfig::parameter) accepts.
    #[must_use]
    pub fn parameters(&self) -> &'static [&'static str] {
        &ALL
    }

    /// Sets the highest number of connections for statements: 4 by default, and 1 to 100.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `connections` is out of range.
    pub fn connections(mut self, connections: usize) -> Result<Self, LockError> {
        if !(1..=MOST_CONNECTIONS).contains(&connections) {
            let limit = format!("it is 1 to {MOST_CONNECTIONS}");
            return Err(InvalidOption::new("connections", connections, limit).into());
        }
        self.connections = connections;
        Ok(self)
    }

    /// Sets the longest time for a reply and for a connection attempt: 5 s by default, and 10 ms to 60 s.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `timeout` is out of range.
    pub fn timeout(mut self, timeout: Duration) -> Result<Self, LockError> {
        let (least, most) = TIMEOUTS;
        if !(least..=most).contains(&timeout) {
            return Err(InvalidOption::new("timeout", timeout, format!("it is {least:?} to {most:?}")).into());
        }
        self.timeout = timeout;
        Ok(self)
    }

    /// Uses your own connection pool for all statements. The address is then only for the connection that receives
    /// notifications.
    #[must_use]
    pub fn pool(mut self, pool: impl Pool) -> Self {
        self.pool = Some(Arc::new(pool));
        self
    }

    /// Returns the server for notifications.
    pub(crate) fn listens_at(&self) -> &PostgresConfig {
        self.direct.as_deref().unwrap_or(self)
    }

    pub(crate) fn address(&self) -> &str {
        &self.shown
    }

    fn read_server(&mut self) -> Result<(), InvalidUrl> {
        let read = format!("{}{}", self.base, self.query).parse::<Config>();
        let mut server = read.map_err(|error| {
            let cause = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
            self.wrong(format!("{error}: {cause}"))
        })?;
        if server.get_hosts().is_empty() {
            server.host("localhost");
        }
        if server.get_hosts().len() > 1 && !self.query.contains("target_session_attrs") {
            server.target_session_attrs(tokio_postgres::config::TargetSessionAttrs::ReadWrite);
        }
        if !self.query.contains("keepalives") {
            server.keepalives_idle(KEEPALIVE).keepalives_interval(KEEPALIVE / 3).keepalives_retries(3);
        }
        if let (None, Ok(password)) = (server.get_password(), std::env::var("PGPASSWORD")) {
            server.password(password);
        }
        if server.get_application_name().is_none() {
            server.application_name("tasklock");
        }
        server.ssl_mode(self.server.get_ssl_mode());
        self.server = server;
        Ok(())
    }

    pub(crate) fn wrong(&self, reason: impl Into<String>) -> InvalidUrl {
        InvalidUrl::new(self.shown.clone(), reason)
    }
}

/// Without secrets.
impl fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresConfig")
            .field("address", &self.shown)
            .field("connections", &self.connections)
            .field("timeout", &self.timeout)
            .field("migrate", &self.migrate)
            .field("encryption", &self.encryption)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(url: &str) -> PostgresConfig {
        PostgresConfig::from_url(url).unwrap_or_else(|error| panic!("{url}: {error}"))
    }

    #[test]
    fn addresses_are_those_of_libpq() {
        let server = parsed("postgresql://me:p%40ss@a:1,b/shop?application_name=jobs&connections=7").server;
        assert_eq!((server.get_user(), server.get_password()), (Some("me"), Some(&b"p@ss"[..])));
        assert_eq!((server.get_hosts().len(), server.get_ports()), (2, &[1, 5432][..]));
        assert_eq!((server.get_dbname(), server.get_application_name()), (Some("shop"), Some("jobs")));
        let by_socket = parsed("postgres:///shop?host=/run/postgresql&user=me").server;
        assert_eq!((by_socket.get_hosts().len(), by_socket.get_user()), (1, Some("me")));
    }

    #[test]
    fn errors_name_the_value_and_its_limit() {
        let secret = "postgres://user:hunter2@host/db";
        for (url, says) in [
            ("nonsense hunter2", "is not a URL"),
            ("http://user:hunter2@host", "unknown scheme `http`"),
            (&format!("{secret}#frag"), "after `#`"),
            (&format!("{secret}?timeout=9ms"), "10ms to 60s"),
            (&format!("{secret}?timeout=soon"), "write a time"),
            (&format!("{secret}?connections=0"), "1 to 100"),
            (&format!("{secret}?migrate=yes"), "write `true` or `false`"),
            (&format!("{secret}?connect_timeout=x"), "connect_timeout"),
            (&format!("{secret}?migrate=true&migrate=true"), "given twice"),
            (&format!("{secret}?conections=5"), "unknown parameter `conections`; known: connections, direct"),
        ] {
            let error = PostgresConfig::from_url(url).unwrap_err();
            assert!(!error.is_retryable(), "{url}");
            let shown = format!("{error} {error:?}");
            assert!(shown.contains(says), "{url}: {shown}");
            assert!(!shown.contains("hunter2"), "{shown}");
        }
        assert!(!format!("{:?}", parsed(secret)).contains("hunter2"));
    }
}
