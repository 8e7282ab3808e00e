//! [`connect`]: makes a `Locker` from the address of a store.

pub(crate) mod hint;
mod schemes;

use std::{
    collections::HashMap,
    fmt,
    future::Future,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tasklock_core::{
    __private::split_hosts, LockError, Locker, LockerBuilder, Ttl, Wait, backend::BoxFuture, errors::InvalidUrl,
};
use url::Url;

use self::schemes::FEATURES;

/// Connects to the store with this address. All instances of a service must share one store.
///
/// | address | store | feature |
/// |---|---|---|
/// | `memory:` | a new store in this process | none |
/// | `memory:name` | the store with this name in this process | none |
/// | `socket:`, `socket:///directory` | files on this machine; waiters are notified | `local` |
/// | `file:`, `file:///directory` | files on this machine; waiters poll | `local` |
/// | `redis://user:password@host:6379/0` | a Redis or Valkey server | `redis` |
/// | `redis+unix:///path`, `unix:///path` | a Redis server on this machine, through a Unix socket | `redis` |
/// | `redis-sentinel://h1:26379,h2,h3/0?service=mymaster` | the Redis master that these sentinels name | `redis` |
/// | `redis-cluster://h1:6379,h2,h3` | a Redis cluster | `redis` |
/// | `redis-quorum://h1:6379,h2,h3/0` | a majority of these Redis servers | `redis` |
/// | `rediss://…`, `rediss-sentinel://…`, `rediss-cluster://…`, `rediss-quorum://…` | Redis, over TLS | `redis-tls` |
/// | `dynamodb://table?region=…&endpoint=…` | a DynamoDB table; the AWS SDK finds the credentials | `dynamodb` |
/// | `amqp://user:password@host:5672/vhost`, `amqps://…` | a RabbitMQ broker | `rabbitmq` |
/// | a scheme of your own | your backend: see [`register_scheme`] | none |
///
/// You can write `valkey` instead of `redis`, and `valkeys` instead of `rediss`.
///
/// Every address accepts these parameters, for example `memory:?ttl=10s&wait=2s`:
///
/// | parameter | value |
/// |---|---|
/// | `ttl` | `500ms`, `30s`, `2m` or `never` |
/// | `wait` | such a time, `0s` for one attempt, or `forever` |
/// | `prefix` | text before every key |
/// | `shutdown_timeout` | longest time that [`Locker::shutdown`] takes |
///
/// `RedisConfig`, `QuorumConfig` and `RabbitConfig` list the parameters of their stores. `socket:` and `file:` reject
/// directories on network file systems, unless you add `network=allow`.
///
/// # Errors
///
/// | error | cause |
/// |---|---|
/// | [`LockError::InvalidUrl`] | an unknown scheme or parameter, or a missing feature; the message says what to write |
/// | [`LockError::InvalidOption`], [`LockError::InvalidKey`] | an option is out of range, or the prefix is invalid |
/// | [`LockError::Backend`] | the store cannot be reached |
/// | [`LockError::NoRuntime`] | the call is outside a tokio runtime |
///
/// No message contains the user or the password of the address.
///
/// # Cancel safety
///
/// If this future is dropped, the connection is closed.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// let lock = tasklock::connect("memory:?ttl=10s").await?;
/// # drop(lock);
/// let error = tasklock::connect("memory:?tll=10s").await.unwrap_err();
/// assert!(error.to_string().contains("did you mean `ttl`?"));
/// # Ok(()) }
/// ```
pub async fn connect(url: impl AsRef<str>) -> Result<Locker, LockError> {
    connect_over(url.as_ref(), Some(DEFAULT_PREFIX), |builder| builder).await?.build()
}

/// Connects as [`connect`] does, and returns the builder. Use it for options that an address cannot set, such as an observer.
///
/// # Errors
///
/// As [`connect`].
///
/// # Cancel safety
///
/// As [`connect`].
pub async fn connector(url: impl AsRef<str>) -> Result<LockerBuilder, LockError> {
    connect_over(url.as_ref(), None, |builder| builder).await
}

/// The prefix of a locker that sets none.
pub(crate) const DEFAULT_PREFIX: &str = "tasklock";

/// The address overrides these defaults. `prefix` is `None` if the caller may still set one.
pub(crate) async fn connect_over(
    url: &str,
    prefix: Option<&str>,
    defaults: impl FnOnce(LockerBuilder) -> LockerBuilder,
) -> Result<LockerBuilder, LockError> {
    let mut address = Address::parse(url)?;
    let scheme = address.url.scheme().to_owned();
    let registered = schemes().get(&scheme).cloned();
    if schemes::has_host(&scheme) && !address.url.has_authority() {
        return Err(address.wrong(format!("write `{}`", hint::slashes(&scheme, url.trim()))).into());
    }
    let common = Common::take(&mut address)?;
    let builder = match (schemes::own(&scheme, &mut address, common.prefix.as_deref().or(prefix))?, registered) {
        (Some(own), _) => own,
        (None, Some(make)) => make(&mut address),
        (None, None) => return Err(unknown_scheme(&address, url.trim())),
    };
    // Reports unknown parameters before the first connection.
    address.nothing_left()?;
    Ok(common.apply(defaults(builder.await?)))
}

fn unknown_scheme(address: &Address, text: &str) -> LockError {
    let scheme = address.url.scheme();
    if let Some((_, feature)) = FEATURES.iter().find(|(known, _)| *known == scheme) {
        let reason = format!("needs the feature `{feature}`: run `cargo add tasklock --features {feature}`");
        return address.wrong(reason).into();
    }
    if let Some(reason) = hint::instead(text) {
        return InvalidUrl::new(text, reason).into();
    }
    let registered: Vec<_> = schemes().keys().cloned().collect();
    let known = registered.iter().map(String::as_str).chain(FEATURES.map(|(scheme, _)| scheme)).chain(["memory"]);
    let near = match scheme {
        "rabbitmq" => ", did you mean `amqp`?".to_owned(),
        _ => nearest(scheme, known),
    };
    let near = if near.is_empty() { format!("; {}", hint::EXAMPLES) } else { near };
    address.wrong(format!("unknown scheme `{scheme}`{near}")).into()
}

type Connecting = BoxFuture<'static, Result<LockerBuilder, LockError>>;
/// Makes a backend from an address, and takes the parameters it knows out of the address.
type Scheme = Arc<dyn Fn(&mut Address) -> Connecting + Send + Sync>;

fn schemes() -> MutexGuard<'static, HashMap<String, Scheme>> {
    static SCHEMES: LazyLock<Mutex<HashMap<String, Scheme>>> = LazyLock::new(Mutex::default);
    SCHEMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adds a scheme for a backend of your own to [`connect`] and [`from_env`](crate::from_env), in the whole process.
///
/// `make` must take its parameters out of the [`Address`] before it returns its future. If any parameter is left, the call
/// fails with an error that names it, and the future never runs.
///
/// # Errors
///
/// [`LockError::InvalidUrl`] if the scheme is invalid, belongs to tasklock, or is already registered.
///
/// # Examples
///
/// ```
/// use tasklock::{Locker, MemoryLock, connect, backend::register_scheme};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// register_scheme("mine", |address| {
///     let shards = address.take("shards");
///     async move {
///         println!("{shards:?}");
///         Ok(Locker::builder(MemoryLock::new()))
///     }
/// })?;
/// let lock = connect("mine://somewhere?shards=4&ttl=5s").await?;
/// # drop(lock);
/// # Ok(()) }
/// ```
pub fn register_scheme<F, Fut>(scheme: &str, make: F) -> Result<(), LockError>
where
    F: Fn(&mut Address) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<LockerBuilder, LockError>> + Send + 'static,
{
    let wrong = |reason: &str| Err(InvalidUrl::new(format!("{scheme}:"), reason).into());
    let valid = scheme.starts_with(|c: char| c.is_ascii_lowercase())
        && scheme.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '+' | '-' | '.'));
    if !valid {
        return wrong("a scheme is a lower-case letter, then lower-case letters, digits, `+`, `-` or `.`");
    }
    if scheme == "memory" || FEATURES.iter().any(|(known, _)| *known == scheme) {
        return wrong("this scheme belongs to tasklock itself");
    }
    let mut schemes = schemes();
    if schemes.contains_key(scheme) {
        return wrong("this scheme is registered already");
    }
    schemes.insert(scheme.to_owned(), Arc::new(move |address| Box::pin(make(address))));
    Ok(())
}

/// An address given to [`connect`]. The backend takes its parameters out of it, one by one.
pub struct Address {
    url: Url,
    /// Whether the path was written without a slash at its start. `Url` does not keep this.
    #[cfg_attr(not(feature = "local"), allow(dead_code))]
    relative: bool,
    /// The hosts after the first one, as written: `b:2` in `scheme://a:1,b:2`.
    others: Vec<String>,
    params: Vec<(String, String)>,
    known: Vec<&'static str>,
}

impl Address {
    pub(crate) fn parse(text: &str) -> Result<Self, LockError> {
        // The text of a broken address may contain a password anywhere, so no part of it is shown.
        let broken = |error| {
            let reason = hint::instead(text.trim());
            let reason = reason.unwrap_or_else(|| format!("is not a URL ({error}): {}", hint::EXAMPLES));
            InvalidUrl::new("the address", reason)
        };
        let (first, others) = split_hosts(text.trim());
        let url = Url::parse(&first).map_err(broken)?;
        let path = text.trim().split_once(':').map_or("", |(_, path)| path);
        let relative = !(path.is_empty() || path.starts_with(['/', '?', '#']));
        let params: Vec<_> = url.query_pairs().map(|(name, value)| (name.into_owned(), value.into_owned())).collect();
        let address = Address { url, relative, others, params, known: Vec::new() };
        for (n, (name, _)) in address.params.iter().enumerate() {
            if address.params[..n].iter().any(|(other, _)| other == name) {
                return Err(address.wrong(format!("the parameter `{name}` is given twice")).into());
            }
        }
        Ok(address)
    }

    /// Returns the URL, including its password. If the address has several hosts, the URL contains the first one.
    #[must_use]
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Takes the hosts after the first one: `b:2` in `scheme://a:1,b:2`. If a backend does not take them, [`connect`] rejects
    /// the address.
    #[must_use]
    pub fn take_others(&mut self) -> Vec<String> {
        std::mem::take(&mut self.others)
    }

    /// Takes the parameter with this name, if the address has it. Error messages then list the name as known.
    pub fn take(&mut self, name: &'static str) -> Option<String> {
        self.known.push(name);
        let at = self.params.iter().position(|(given, _)| given == name)?;
        Some(self.params.remove(at).1)
    }

    /// Takes a duration, such as `30s`, `500ms` or `1m 30s`.
    ///
    /// # Errors
    ///
    /// [`InvalidUrl`] if the value is not a duration.
    pub fn take_duration(&mut self, name: &'static str) -> Result<Option<Duration>, InvalidUrl> {
        let Some(text) = self.take(name) else { return Ok(None) };
        self.duration(name, &text).map(Some)
    }

    /// Makes an error about this address. The message shows the address without user, password and parameters.
    #[must_use]
    pub fn wrong(&self, reason: impl Into<String>) -> InvalidUrl {
        InvalidUrl::new(self.to_string(), reason)
    }

    fn duration(&self, name: &str, text: &str) -> Result<Duration, InvalidUrl> {
        let wrong = || self.wrong(format!("`{name}={text}` is not a time; write `30s`, `500ms` or `2m`"));
        humantime::parse_duration(text).map_err(|_| wrong())
    }

    fn nothing_left(&self) -> Result<(), InvalidUrl> {
        if !self.others.is_empty() {
            return Err(self.wrong(format!("names several hosts; `{}` is for one", self.url.scheme())));
        }
        let Some((name, _)) = self.params.first() else { return Ok(()) };
        let near = match name.as_str() {
            "tls" | "ssl" | "use_tls" | "use_ssl" => ", for TLS write `rediss://` or `amqps://`".to_owned(),
            _ => nearest(name, self.known.iter().copied()),
        };
        let known = self.known.join(", ");
        Err(self.wrong(format!("unknown parameter `{name}`{near}; known: {known}")))
    }
}

/// Without user, password and parameters, because errors appear in logs.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.url.scheme())?;
        if let Some(host) = self.url.host_str() {
            write!(f, "//{host}")?;
            if let Some(port) = self.url.port() {
                write!(f, ":{port}")?;
            }
        }
        // A host or path never contains `@`. This is part of a password that was not escaped.
        for other in self.others.iter().filter(|other| !other.contains('@')) {
            write!(f, ",{other}")?;
        }
        f.write_str(if self.url.path().contains('@') { "…" } else { self.url.path() })
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({self})")
    }
}

/// The parameters that every address accepts.
struct Common {
    prefix: Option<String>,
    ttl: Option<Ttl>,
    wait: Option<Wait>,
    shutdown_timeout: Option<Duration>,
}

impl Common {
    fn take(address: &mut Address) -> Result<Self, InvalidUrl> {
        let prefix = address.take("prefix");
        let ttl = match address.take("ttl").as_deref() {
            None => None,
            Some("never") => Some(Ttl::Never),
            Some(text) => Some(address.duration("ttl", text)?.into()),
        };
        let wait = match address.take("wait").as_deref() {
            None => None,
            Some("forever") => Some(Wait::Forever),
            Some(text) => Some(address.duration("wait", text)?.into()),
        };
        let shutdown_timeout = address.take_duration("shutdown_timeout")?;
        Ok(Common { prefix, ttl, wait, shutdown_timeout })
    }

    fn apply(self, mut builder: LockerBuilder) -> LockerBuilder {
        if let Some(prefix) = self.prefix {
            builder = builder.prefix(prefix);
        }
        if let Some(ttl) = self.ttl {
            builder = builder.ttl(ttl);
        }
        if let Some(wait) = self.wait {
            builder = builder.wait(wait);
        }
        if let Some(timeout) = self.shutdown_timeout {
            builder = builder.shutdown_timeout(timeout);
        }
        builder
    }
}

/// Returns `, did you mean …?` if a known word differs by at most two letters.
fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let near = known.into_iter().map(|known| (strsim::osa_distance(word, known), known)).min();
    near.filter(|(distance, _)| *distance <= 2)
        .map_or_else(String::new, |(_, near)| format!(", did you mean `{near}`?"))
}
