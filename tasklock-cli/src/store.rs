//! Finds the store, and connects to it.

use std::time::{Duration, Instant};

use tasklock::{
    __private::{
        Origin, address_in_environment,
        connect::{Address, Description, Store, with_patience},
        is_built,
        jobs::RetryRule,
        times_in_environment,
    },
    FileLock, LocalConfig, LockError, Locker, Reach,
};
use tokio::time::timeout;

use crate::{
    args::{Cli, parse_ttl, parse_wait},
    exit::{Failure, USAGE},
};

/// The longest time for the release of all locks.
const RELEASE: Duration = Duration::from_secs(2);

/// Uses the store that a service with the same environment uses.
pub(crate) async fn connect(cli: &Cli) -> Result<Locker, Failure> {
    check(&address(cli)?.0)?;
    let patience = cli.task.patience();
    let start = Instant::now();
    let connect = async || match &cli.url {
        Some(url) => tasklock::connect(url).await,
        None => tasklock::from_env().await,
    };
    if patience.is_zero() {
        return Ok(connect().await?);
    }
    let mut retries = RetryRule::fail_fast().for_outage(patience).announcing(&announce);
    loop {
        match with_patience(patience.saturating_sub(start.elapsed()), connect()).await {
            Err(error) if start.elapsed() < patience => retries.pause_or_fail(error).await?,
            connected => return Ok(connected?),
        }
    }
}

/// Says why a call is retried.
pub(crate) fn announce(error: &LockError) {
    Failure::from(error.clone()).report();
}

/// Releases all locks.
pub(crate) async fn leave(lock: &Locker) {
    if timeout(RELEASE, lock.shutdown()).await.is_err() && lock.stats().background > 0 {
        say!("the store does not answer: the lock may stay taken until its ttl is over");
    }
}

/// Takes `ttl` and `wait` from the address, or else from the environment, if the command line does not have them.
pub(crate) fn complete(cli: &mut Cli) {
    // `connect` reports an invalid address or value.
    let Ok((address, _)) = address(cli) else { return };
    if cli.task.guarded().is_none() && cli.task.wait().is_none() {
        return;
    }
    let (default_wait, default_ttl) = times_in_environment().unwrap_or_else(|error| {
        if cli.url.is_some() {
            say!("warning: {error}; tasklock ignores the defaults in the environment");
        }
        (None, None)
    });
    if let Some((_, guarded)) = cli.task.guarded() {
        guarded.ttl = guarded.ttl.or_else(|| parse_ttl(address.peek("ttl")?).ok()).or(default_ttl.map(Into::into));
    }
    if let Some(wait) = cli.task.wait() {
        wait.wait = wait.wait.or_else(|| parse_wait(address.peek("wait")?).ok()).or(default_wait.map(Into::into));
    }
}

/// Returns the address, and where it comes from.
pub(crate) fn address(cli: &Cli) -> Result<(Address, &'static str), LockError> {
    let (text, source) = match &cli.url {
        Some(url) => (url.clone(), "--url"),
        None => match address_in_environment()? {
            (url, Origin::Url) => (url, "TASKLOCK_URL"),
            (url, Origin::Redis) => (url, "REDIS_HOST and similar variables"),
            (url, Origin::Default) => (url, "the default"),
        },
    };
    Ok((Address::parse(&text)?, source))
}

/// Rejects a store that the command cannot use.
fn check(address: &Address) -> Result<(), Failure> {
    let Some(scheme) = address.scheme() else { return Ok(()) };
    if scheme.store == Store::Memory {
        let problem = "`memory:` protects nothing between processes: use `file:` for commands on this machine, or a server \
                       such as `redis://host`";
        return Err(Failure::new(USAGE, problem));
    }
    if is_built(scheme.store) { Ok(()) } else { Err(not_built(scheme.name, scheme.store.description().feature)) }
}

/// Returns whether the description of the store has this property.
pub(crate) fn has(cli: &Cli, property: fn(&Description) -> bool) -> bool {
    let scheme = address(cli).ok().and_then(|(address, _)| address.scheme());
    scheme.is_some_and(|scheme| property(scheme.store.description()))
}

/// The failure of a program that lacks this feature.
pub(crate) fn not_built(scheme: &str, feature: &str) -> Failure {
    let problem = format!("this program was built without support for `{scheme}:`");
    Failure::new(USAGE, format!("{problem}: run `cargo install --path tasklock-cli --features {feature}`"))
}

/// Describes the store without secrets.
pub(crate) fn describe(cli: &Cli, lock: &Locker) -> String {
    let backend = lock.capabilities().backend;
    let Ok((address, source)) = address(cli) else { return backend.to_owned() };
    let place = match lock.capabilities().reach {
        _ if address.shown().is_hidden() => backend.to_owned(),
        Reach::Host => format!("{backend}, in {}", directory(address.url().path())),
        _ => address.to_string(),
    };
    format!("{place}, prefix {}, from {source}", address.peek("prefix").unwrap_or("tasklock"))
}

/// Returns the directory of locks that are files.
fn directory(path: &str) -> String {
    if !matches!(path, "" | "/") {
        return path.to_owned();
    }
    let own = FileLock::open(&LocalConfig::new());
    own.map_or_else(|error| error.to_string(), |files| files.directory().display().to_string())
}
