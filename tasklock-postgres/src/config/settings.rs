//! [`PostgresConfig`]: what an address says.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use tasklock_connect::{Address, CredentialsProvider, Host, Login, Shown, Store};
use tasklock_core::{LockError, errors::InvalidOption};

use crate::{
    config::{
        environment::Environment,
        libpq::{self, PARAMETERS},
    },
    protocol::pool::Pool,
};

/// Parameters in which `+` is a space, unlike in psql. They select the store, or never contain a plus sign.
const PLUS_MEANS_SPACE: [&str; 4] = ["host", "dbname", "options", "timeout"];

const TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const TIMEOUT_RANGE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(60));
const CONNECTIONS: usize = 4;
const MAX_CONNECTIONS: usize = 100;
const TASKLOCK_PARAMETERS: [&str; 7] =
    ["connections", "direct", "environment", "migrate", "password_file", "system_roots", "timeout"];
const ALL_PARAMETERS: [&str; TASKLOCK_PARAMETERS.len() + PARAMETERS.len()] = {
    let mut all = [""; TASKLOCK_PARAMETERS.len() + PARAMETERS.len()];
    let mut at = 0;
    while at < all.len() {
        all[at] = if at < TASKLOCK_PARAMETERS.len() {
            TASKLOCK_PARAMETERS[at]
        } else {
            PARAMETERS[at - TASKLOCK_PARAMETERS.len()].0
        };
        at += 1;
    }
    all
};

/// Address and connection settings of a PostgreSQL server.
///
/// The address is that of `psql`: `postgres://user:password@host:5432/database`, or `host=db dbname=shop`. Its
/// parameters, its variables such as `PGSSLMODE`, `~/.pgpass` and the certificates in `~/.postgresql` work, too. With
/// several hosts (`postgres://a,b/database`), tasklock uses the primary server.
///
/// tasklock adds these parameters:
///
/// | parameter | default | effect |
/// |---|---|---|
/// | `password_file=/path` | none | a file with the password, which is read for each new connection |
/// | `environment` | `false` in a URL | `true` lets `PGHOST`, `PGPORT`, `PGDATABASE` and the like choose server and database |
/// | `system_roots` | `false` with a CA file, unless `prefer` would fall back to plain text | `true` trusts the system's CAs, too |
/// | `direct=postgres://…` | none | the address of the server itself, if this address belongs to a connection pooler |
/// | `connections` | 4 | highest number of connections for statements, 1 to 100; one more receives notifications |
/// | `timeout` | 5 s | longest time for a reply, and for connecting to one host, 10 ms to 60 s |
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
    pub(super) shown: Shown,
    /// The hosts before the path. An address without any has one with an empty name.
    pub(super) hosts: Vec<Host>,
    /// The parameters of libpq, including the user and the database before the `?`.
    pub(super) given: BTreeMap<&'static str, String>,
    pub(super) login: Login,
    /// Whether the password comes from a file or a provider.
    pub(super) rotates: bool,
    pub(super) environment: Environment,
    pub(super) follows_environment: bool,
    pub(super) system_roots: Option<bool>,
    pub(super) direct: Option<Box<PostgresConfig>>,
    pub(crate) connections: usize,
    pub(super) timeout: Duration,
    pub(crate) migrate: bool,
    pub(crate) pool: Option<Arc<dyn Pool>>,
}

impl PostgresConfig {
    /// Reads an address with its parameters: a URL, or a keyword string such as `host=db dbname=shop`.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] describes a mistake in the address, without its secrets.
    /// - [`LockError::InvalidOption`] means that a setting is out of range.
    pub fn from_url(url: &str) -> Result<Self, LockError> {
        Address::read(url, Self::from_address)
    }

    /// Takes the parts and parameters that belong to PostgreSQL out of an address.
    #[doc(hidden)]
    pub fn from_address(address: &mut Address) -> Result<Self, LockError> {
        address.scheme_of(&[Store::Postgres])?;
        address.refuse_fragment()?;
        address.drop_foreign_parameters(Store::Postgres)?;
        address.keep_plus_signs_except_in(&PLUS_MEANS_SPACE);
        let login = Login::of(address)?;
        let database = address.path("database")?;
        let before_query = [("user", login.user().unwrap_or_default().to_owned()), ("dbname", database)];
        let config = PostgresConfig {
            shown: address.shown().clone(),
            hosts: address.take_hosts()?,
            given: before_query.into_iter().filter(|(_, value)| !value.is_empty()).collect(),
            login,
            rotates: false,
            environment: Environment::of_this_process(),
            follows_environment: address.is_keywords(),
            system_roots: None,
            direct: None,
            connections: CONNECTIONS,
            timeout: TIMEOUT,
            migrate: false,
            pool: None,
        };
        address.configure(config, &ALL_PARAMETERS, Self::parameter)
    }

    /// Sets a parameter of the address by its name.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] if the parameter is unknown, or if its value is invalid.
    /// - [`LockError::InvalidOption`] if the value is out of range.
    #[doc(hidden)]
    pub fn parameter(mut self, name: &str, value: &str) -> Result<Self, LockError> {
        match name {
            "connections" => {
                let number =
                    value.parse().map_err(|_| self.shown.wrong(format!("`{name}={value}`: write a number")))?;
                return self.connections(number);
            }
            "direct" => self.direct = Some(Box::new(parse_direct(value)?)),
            "environment" => self.follows_environment = self.shown.flag(name, value)?,
            "migrate" => self.migrate = self.shown.flag(name, value)?,
            "password" if !value.is_empty() => self.login.set_password(value),
            "password_file" => {
                self.login.set_file(value);
                self.rotates = true;
            }
            "system_roots" => self.system_roots = Some(self.shown.flag(name, value)?),
            "timeout" => {
                let time = self.shown.duration(name, value)?;
                return self.timeout(time);
            }
            _ => {
                let known = ALL_PARAMETERS.into_iter().find(|known| *known == name);
                let name = known.ok_or_else(|| self.shown.unknown_parameter(Store::Postgres, name, &ALL_PARAMETERS))?;
                libpq::check(name, value, name).map_err(|why| self.shown.wrong(why))?;
                self.given.insert(name, value.to_owned());
            }
        }
        Ok(self)
    }

    /// Returns the names that [`parameter`](PostgresConfig::parameter) accepts.
    #[must_use]
    #[doc(hidden)]
    pub fn parameters(&self) -> &'static [&'static str] {
        &ALL_PARAMETERS
    }

    /// Sets the highest number of connections for statements: 4 by default, and 1 to 100.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `connections` is out of range.
    pub fn connections(mut self, connections: usize) -> Result<Self, LockError> {
        if !(1..=MAX_CONNECTIONS).contains(&connections) {
            let limit = format!("must be between 1 and {MAX_CONNECTIONS}");
            return Err(InvalidOption::new("connections", connections, limit).into());
        }
        self.connections = connections;
        Ok(self)
    }

    /// Sets the longest time for a reply, and for connecting to one host: 5 s by default, and 10 ms to 60 s.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `timeout` is out of range.
    pub fn timeout(mut self, timeout: Duration) -> Result<Self, LockError> {
        let (least, most) = TIMEOUT_RANGE;
        if !(least..=most).contains(&timeout) {
            return Err(
                InvalidOption::new("timeout", timeout, format!("must be between {least:?} and {most:?}")).into()
            );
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

    /// Gets user and password from this provider, for each new connection. It replaces all other sources of a password.
    ///
    /// The connection to `direct` uses the provider, too, unless that address has a password or another user.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod tasklock { pub use tasklock_core::*; pub use tasklock_connect as auth; pub mod postgres { pub use tasklock_postgres::*; } }
    /// use tasklock::{
    ///     auth::{Credentials, CredentialsProvider},
    ///     postgres::PostgresConfig,
    /// };
    ///
    /// # async fn fetch_token() -> std::io::Result<String> { Ok(String::new()) }
    /// let provider = CredentialsProvider::new(|| async { fetch_token().await.map(|token| Credentials::new("service", token)) });
    /// let config = PostgresConfig::from_url("postgres://db/shop")?.credentials_from(provider);
    /// # drop(config);
    /// # Ok::<(), tasklock::LockError>(())
    /// ```
    #[must_use]
    pub fn credentials_from(mut self, provider: CredentialsProvider) -> Self {
        self.login.set_provider(provider);
        self.rotates = true;
        self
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
            .finish_non_exhaustive()
    }
}

fn parse_direct(url: &str) -> Result<PostgresConfig, LockError> {
    Address::read(url, |address| {
        if address.peek("direct").is_some() {
            return Err(address.wrong("has `direct` inside `direct`: remove the inner one").into());
        }
        PostgresConfig::from_address(address)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(url: &str) -> PostgresConfig {
        PostgresConfig::from_url(url).unwrap_or_else(|error| panic!("{url}: {error}"))
    }

    #[test]
    fn a_plus_sign_is_a_space_only_in_some_parameters() {
        let config = parsed("postgres://db?user=a+b&application_name=a+b%20c&dbname=a+b%2Bc&timeout=1s+500ms");
        assert_eq!(["user", "application_name", "dbname"].map(|name| &config.given[name]), ["a+b", "a+b c", "a b+c"]);
        assert_eq!(config.timeout, Duration::from_millis(1500));
        assert_eq!(parsed("dbname=a+b").given["dbname"], "a+b");
    }

    #[test]
    fn the_parameters_of_frameworks_change_nothing() {
        let plain = parsed("postgres://app@db/shop?sslmode=require");
        for query in ["schema=public&pgbouncer=true", "supa=base-pooler.x", "serverVersion=16&charset=utf8", "pool=5"] {
            assert_eq!(parsed(&format!("postgres://app@db/shop?{query}&sslmode=require")).given, plain.given);
        }
    }

    #[test]
    fn errors_name_the_value_and_its_limit() {
        let secret = "postgres://user:hunter2@host/db";
        for (url, says) in [
            ("nonsense hunter2", "is not a URL"),
            ("http://user:hunter2@host", "unknown scheme `http`"),
            (&format!("{secret}#frag"), "after `#`"),
            (&format!("{secret}?timeout=9ms"), "between 10ms and 60s"),
            (&format!("{secret}?timeout=soon"), "is not a duration"),
            (&format!("{secret}?connections=0"), "between 1 and 100"),
            (&format!("{secret}?migrate=yes"), "write `true` or `false`"),
            (&format!("{secret}?connect_timeout=x"), "connect_timeout"),
            (&format!("{secret}?migrate=true&migrate=true"), "` twice"),
            (&format!("{secret}?conections=5"), "unknown parameter `conections`, did you mean `connections`?"),
            (&format!("{secret}?schema=staging"), "`prefix=staging`"),
            ("host=db user=app password=hunter2 dbname=shop TimeZone=Asia/Shanghai", "unknown parameter `TimeZone`"),
            (&format!("{secret}?sslmode=on"), "write one of `disable`, `allow`,"),
            (&format!("{secret}?ssl=false"), "set `sslmode`"),
            (&format!("{secret}?port=70000"), "1 to 65535"),
            (&format!("{secret}?target_session_attrs=standby"), "locks need the primary"),
            (&format!("{secret}?gssencmode=require"), "does not support GSSAPI"),
            (&format!("{secret}?require_auth=md5"), "channel_binding=require"),
            (&format!("{secret}?scram_client_key=hunter2"), "is not supported"),
            (&format!("{secret}?direct={}", "postgres://h?direct=".repeat(1900)), "`direct` inside `direct`"),
            (&format!("{secret}?password_file=/run/secret"), "remove one of them"),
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
