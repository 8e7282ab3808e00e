//! Addresses and settings of a quorum.

use std::{fmt, time::Duration};

use tasklock_connect::{Address, CredentialsProvider, Shown, Store};
use tasklock_core::{LockError, errors::InvalidOption};

use crate::config::{PORT, RedisConfig, Source, address, parameters};

const DEFAULT_MAX_TTL: Duration = Duration::from_secs(60);
/// The lowest and the highest `max_ttl`.
const MAX_TTLS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(24 * 3600));
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest odd number of nodes that fits in a `u64` bitmask.
const MAX_NODES: usize = 63;
const NO_REPLICAS: &str = "the servers of a quorum are independent, and have no replicas: remove `replicas`";

/// Addresses and settings of a quorum: several independent Redis or Valkey servers, whose majority decides who holds a
/// lock.
///
/// Needs the feature `redis`.
///
/// `redis-quorum://user:password@h1:6379,h2:6379,h3:6379/0` names an odd number of servers, 3 to 63, with common
/// credentials. `rediss-quorum` uses TLS and needs the feature `tls`. You can write `valkey` for `redis`, and `valkeys`
/// for `rediss`. If the servers have different credentials, use [`QuorumConfig::new`].
///
/// | parameter | default | effect |
/// |---|---|---|
/// | `max_ttl=60s` | 60 s | longest ttl of any client, 50 ms to 24 h; must be equal for all clients |
/// | `durable=true` | `false` | restarted servers vote at once; requires `appendonly yes` and `appendfsync always` |
/// | `timeout=1s` | 1 s | longest time for a reply and for a connection attempt, 10 ms to 60 s |
/// | `password_file`, `db`, `ca` and others | none | as in [`RedisConfig`], for all servers |
///
/// **Before the first use, call [`found`](QuorumConfig::found) once.** Otherwise, new servers vote only after `max_ttl`
/// has passed, because they may have lost earlier votes.
///
/// # Examples
///
/// ```
/// # mod tasklock { pub use tasklock_core::*; pub use tasklock_redis::*; }
/// use tasklock::QuorumConfig;
///
/// let config = QuorumConfig::from_url("redis-quorum://:hunter2@a,b,c:6380?max_ttl=2m")?;
/// assert!(!format!("{config:?}").contains("hunter2"));
/// let error = QuorumConfig::from_url("redis-quorum://a,b,c,d").unwrap_err().to_string();
/// assert!(error.contains("odd"), "{error}");
/// # Ok::<(), tasklock::LockError>(())
/// ```
#[derive(Clone)]
pub struct QuorumConfig {
    nodes: Vec<RedisConfig>,
    shown: Shown,
    pub(crate) max_ttl: Duration,
    pub(crate) durable: bool,
    timeout: Duration,
}

impl QuorumConfig {
    /// Uses servers with different addresses and credentials. Their timeouts are replaced by that of the quorum.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if there are fewer than 3 servers, more than 63, or an even number, or if a server
    /// has the setting [`replicas`](RedisConfig::replicas).
    pub fn new(nodes: impl IntoIterator<Item = RedisConfig>) -> Result<Self, LockError> {
        Self::of_nodes(nodes.into_iter().collect(), Shown::harmless("redis-quorum:"))
    }

    /// Reads an address with its parameters.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] describes a mistake in the address, without its secrets.
    /// - [`LockError::InvalidOption`] means that a value or the number of servers is out of range.
    pub fn from_url(url: &str) -> Result<Self, LockError> {
        Address::read(url, Self::from_address)
    }

    /// Takes the hosts and the parameters of this backend from an address.
    #[doc(hidden)]
    pub fn from_address(address: &mut Address) -> Result<Self, LockError> {
        let scheme = address.scheme_of(&[Store::RedisQuorum])?;
        if address.peek("replicas").is_some() {
            return Err(address.wrong(NO_REPLICAS).into());
        }
        let hosts = address::hosts(address, PORT)?;
        let mut nodes = Vec::new();
        for (number, host) in hosts.iter().enumerate() {
            if hosts[..number].contains(host) {
                return Err(address.wrong(format!("`{host}` is given twice, and would vote twice")).into());
            }
            let node = RedisConfig::with_parts_of(address, scheme, Source::Server(host.clone()))?;
            let shown = address.shown().part(format!("{}://{host}", if scheme.tls { "rediss" } else { "redis" }));
            nodes.push(RedisConfig { shown, ..node });
        }
        let config = Self::of_nodes(nodes, address.shown().clone())?;
        address.drop_foreign_parameters(Store::RedisQuorum)?;
        let names = parameters::to_take(address, config.parameters());
        address.configure(config, &names, Self::parameter)
    }

    fn of_nodes(nodes: Vec<RedisConfig>, shown: Shown) -> Result<Self, LockError> {
        if let Some(node) = nodes.iter().find(|node| node.replicas > 0) {
            return Err(InvalidOption::new("replicas", node.replicas, NO_REPLICAS).into());
        }
        let limit = match nodes.len() {
            0..3 => "name at least 3 servers: with fewer, one failure stops all locks",
            n if n > MAX_NODES => "name at most 63 servers",
            n if n % 2 == 0 => "name an odd number of servers: an extra server does not tolerate more failures",
            _ => {
                let max_ttl = DEFAULT_MAX_TTL;
                let timeout = DEFAULT_TIMEOUT;
                return Ok(QuorumConfig { nodes, shown, max_ttl, durable: false, timeout });
            }
        };
        Err(InvalidOption::new("nodes", nodes.len(), limit).into())
    }

    /// Sets a parameter of the address by its name.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidUrl`] if the parameter is unknown, or if its value is invalid.
    /// - [`LockError::InvalidOption`] if the value is out of range.
    #[doc(hidden)]
    pub fn parameter(mut self, name: &str, value: &str) -> Result<Self, LockError> {
        let known = self.parameters();
        if !known.contains(&name) && !parameters::is_foreign(name) {
            return Err(self.shown.unknown_parameter(Store::RedisQuorum, name, known).into());
        }
        let shown = self.shown.clone();
        match name {
            "max_ttl" => self.max_ttl(shown.duration(name, value)?),
            "timeout" => self.timeout(shown.duration(name, value)?),
            "durable" => Ok(self.durable(shown.flag(name, value)?)),
            _ => {
                let set = |node: RedisConfig| node.parameter(name, value);
                self.nodes = self.nodes.into_iter().map(set).collect::<Result<_, _>>()?;
                Ok(self)
            }
        }
    }

    /// Returns the names that [`parameter`](QuorumConfig::parameter) accepts for this address.
    #[must_use]
    #[doc(hidden)]
    pub fn parameters(&self) -> &'static [&'static str] {
        parameters::of_quorum(self.nodes.first().is_some_and(|node| node.tls.is_some()))
    }

    /// Gets user and password for all servers from this provider, as [`RedisConfig::credentials_from`] does.
    #[must_use]
    pub fn credentials_from(mut self, provider: CredentialsProvider) -> Self {
        self.nodes = self.nodes.into_iter().map(|node| node.credentials_from(provider.clone())).collect();
        self
    }

    /// Sets the longest ttl that any client uses: 60 s by default, and 50 ms to 24 h.
    ///
    /// **All clients must have the same value.** A restarted server may have lost votes, so it votes again only after
    /// this time. A longer ttl and a lock without expiry are errors. Each server keeps the highest value that it has
    /// received.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `max_ttl` is out of range.
    pub fn max_ttl(mut self, max_ttl: Duration) -> Result<Self, LockError> {
        if max_ttl < MAX_TTLS.0 || max_ttl > MAX_TTLS.1 {
            return Err(InvalidOption::new("max_ttl", max_ttl, "must be between 50 ms and 24 h").into());
        }
        self.max_ttl = max_ttl;
        Ok(self)
    }

    /// Declares that the servers lose no data in a restart, so that they vote again at once. This requires
    /// `appendonly yes` and `appendfsync always`.
    ///
    /// If a server loses data anyway, a lock may have two holders.
    #[must_use]
    pub fn durable(mut self, durable: bool) -> Self {
        self.durable = durable;
        self
    }

    /// Sets the longest time for a reply and for a connection attempt: 1 s by default, and 10 ms to 60 s.
    ///
    /// The client waits for a slow server for only a twentieth of the ttl, but at least 100 ms, and at most a quarter
    /// of the ttl.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if `timeout` is out of range.
    pub fn timeout(mut self, timeout: Duration) -> Result<Self, LockError> {
        let set = |node: RedisConfig| node.timeout(timeout);
        self.nodes = self.nodes.into_iter().map(set).collect::<Result<_, _>>()?;
        self.timeout = timeout;
        Ok(self)
    }

    /// Applies the quorum's timeout to every node, replacing the timeout of the node's own [`RedisConfig`].
    pub(crate) fn with_timeout(self) -> Result<Self, LockError> {
        let timeout = self.timeout;
        self.timeout(timeout)
    }

    pub(crate) fn answer_timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn into_nodes(self) -> Vec<RedisConfig> {
        self.nodes
    }
}

/// Shows no secrets.
impl fmt::Debug for QuorumConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumConfig")
            .field("nodes", &self.nodes)
            .field("max_ttl", &self.max_ttl)
            .field("durable", &self.durable)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}
