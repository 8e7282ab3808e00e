//! Connects to the store.

use std::time::{Duration, Instant};

use tasklock::{
    __private::{
        Origin,
        connect::{Address, Description, Store, with_patience},
        connect_cli, from_env_cli, is_built,
        jobs::RetryRule,
        times_in_environment,
    },
    LockError, Locker, Reach,
};
use tokio::time::timeout;

use crate::{
    address::{Found, Source, find},
    args::{Cli, Task, parse_ttl, parse_wait},
    exit::{Failure, USAGE},
    outage,
};

/// The longest time for the release of all locks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects to the store. During an outage, retries for as long as the task may wait.
pub(crate) async fn connect(cli: &Cli) -> Result<Locker, Failure> {
    let Found { text, address, source } = find(cli)?;
    let shows_source = cli.verbose || matches!(cli.task, Task::Doctor(_));
    let explain = |failure| if shows_source { source.annotate(failure) } else { source.annotate_if_file(failure) };
    check(&address).map_err(explain)?;
    let connect = async || match source {
        Source::Flag | Source::File => connect_cli(&text).await,
        Source::Environment(origin) => from_env_cli(&text, origin).await,
        Source::FileAndVariables => from_env_cli(&text, Origin::Redis).await,
    };
    let outage_timeout = cli.task.outage_timeout();
    if outage_timeout.is_zero() {
        return connect().await.map_err(|error| explain(connect_failure(error, &address)));
    }
    let start = Instant::now();
    let announce = |error: &LockError, time_left| outage::report(explain(error.clone().into()), time_left);
    let mut retries = RetryRule::fail_fast().for_outage(outage_timeout).announcing(&announce);
    loop {
        let retry = match with_patience(outage_timeout.saturating_sub(start.elapsed()), connect()).await {
            Ok(lock) => {
                outage::end();
                return Ok(lock);
            }
            Err(error) if start.elapsed() < outage_timeout => retries.back_off_or_fail(error).await,
            Err(error) => Err(error),
        };
        retry.map_err(|error| explain(connect_failure(error, &address)))?;
    }
}

/// Converts an error from connecting. An invalid `ttl` or `wait` is attributed to the address if the address has that
/// parameter, because flags apply only after the store is connected.
fn connect_failure(error: LockError, address: &Address) -> Failure {
    let LockError::InvalidOption(wrong) = &error else { return error.into() };
    let Some(value) = address.peek(wrong.option).filter(|_| matches!(wrong.option, "ttl" | "wait")) else {
        return error.into();
    };
    let limit = wrong.limit.replace("Ttl::Never", "never").replace("Wait::Forever", "forever");
    Failure::new(USAGE, format!("`{}={value}` in the address of the store: {limit}", wrong.option))
}

/// Releases all locks.
pub(crate) async fn shut_down(lock: &Locker) {
    if timeout(SHUTDOWN_TIMEOUT, lock.shutdown()).await.is_err() && lock.stats().background > 0 {
        say!("the store does not answer: the lock may stay taken until its ttl expires");
    }
}

/// Takes `ttl` and `wait` from the address, or else from the environment, if the command line does not have them.
pub(crate) fn apply_defaults(cli: &mut Cli) {
    // `connect` reports an invalid address or value.
    let Ok(Found { address, source, .. }) = find(cli) else { return };
    if cli.task.guarded().is_none() && cli.task.wait().is_none() {
        return;
    }
    let (default_wait, default_ttl) = times_in_environment().unwrap_or_else(|error| {
        if matches!(source, Source::Flag | Source::File) {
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

/// Rejects a store that the command cannot use.
fn check(address: &Address) -> Result<(), Failure> {
    let Some(scheme) = address.scheme() else { return Ok(()) };
    if scheme.store == Store::Memory {
        let problem = "`memory:` protects nothing between processes: use `file:///directory` for commands on this machine, \
                       or a server such as `redis://host`";
        return Err(Failure::new(USAGE, problem));
    }
    if is_built(scheme.store) { Ok(()) } else { Err(not_built(scheme.name, scheme.store.description().feature)) }
}

/// Returns whether the description of the store has this property.
pub(crate) fn has_property(cli: &Cli, property: fn(&Description) -> bool) -> bool {
    let scheme = find(cli).ok().and_then(|found| found.address.scheme());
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
    let Ok(Found { address, source, .. }) = find(cli) else { return backend.to_owned() };
    let place = match lock.capabilities().reach {
        _ if address.shown().is_hidden() => backend.to_owned(),
        Reach::Host => format!("{backend}, in {}", address.url().path()),
        _ => address.to_string(),
    };
    format!("{place}, prefix {}, from {source}", address.peek("prefix").unwrap_or("tasklock"))
}
