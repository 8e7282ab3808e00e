//! Finds the store, and connects to it.

use std::{
    env,
    time::{Duration, Instant},
};

use tasklock::{FileLock, LocalConfig, Locker};
use tokio::time::{sleep, timeout};
use url::{Url, form_urlencoded};

use crate::{
    args::{Cli, Task, parse_ttl, parse_wait},
    exit::{Failure, USAGE},
};

/// Between attempts.
const PAUSE: Duration = Duration::from_secs(5);
/// An acquisition fails after an outage of this time. Before that, it may have waited for a held lock.
const OUTAGE: Duration = Duration::from_secs(10);
/// The longest time for the release of all locks.
const RELEASE: Duration = Duration::from_secs(2);

/// Uses the store that a service with the same environment uses.
pub(crate) async fn connect(cli: &Cli) -> Result<Locker, Failure> {
    if let Some(address) = address(cli) {
        check(&address)?;
    }
    retry(cli.task.patience(), async || {
        let connected = match &cli.url {
            Some(url) => tasklock::connect(url).await,
            None => tasklock::from_env().await,
        };
        Ok(connected?)
    })
    .await
}

/// Repeats an attempt until the store has failed for this time. Says each failure.
pub(crate) async fn retry<T>(
    patience: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut outage = Duration::ZERO;
    loop {
        let start = Instant::now();
        let ended = attempt().await;
        outage += start.elapsed().min(OUTAGE);
        match ended {
            Err(failure) if failure.is_temporary && outage < patience => {
                failure.report();
                let pause = PAUSE.min(patience - outage);
                sleep(pause).await;
                outage += pause;
            }
            ended => return ended,
        }
    }
}

/// Releases all locks.
pub(crate) async fn leave(lock: &Locker) {
    if timeout(RELEASE, lock.shutdown()).await.is_err() && lock.stats().background > 0 {
        say!("the store does not answer: the lock may stay taken until its ttl is over");
    }
}

/// Takes `ttl` and `wait` from the address, if the command line does not have them.
pub(crate) fn complete(cli: &mut Cli) {
    let address = address(cli).unwrap_or_default();
    let (_, parameters) = address.split_once('?').unwrap_or_default();
    let (wait, guarded) = match &mut cli.task {
        Task::Run(run) => (Some(&mut run.wait), &mut run.guarded),
        Task::Once(once) => (Some(&mut once.wait), &mut once.guarded),
        Task::Leader(leader) => (None, &mut leader.guarded),
        _ => return,
    };
    // `connect` reports an invalid value.
    let find = |name| form_urlencoded::parse(parameters.as_bytes()).find(|(found, _)| found == name);
    guarded.ttl = guarded.ttl.or_else(|| parse_ttl(&find("ttl")?.1).ok());
    if let Some(wait) = wait {
        wait.wait = wait.wait.or_else(|| parse_wait(&find("wait")?.1).ok());
    }
}

/// Returns the address, unless the store has none in the environment.
pub(crate) fn address(cli: &Cli) -> Option<String> {
    cli.url.clone().or_else(|| env::var("TASKLOCK_URL").ok())
}

pub(crate) fn scheme(address: &str) -> String {
    address.trim().split(':').next().unwrap_or_default().to_ascii_lowercase()
}

/// Rejects a store that the command cannot use.
fn check(address: &str) -> Result<(), Failure> {
    let scheme = scheme(address);
    let (feature, is_built) = match scheme.as_str() {
        "memory" => {
            let problem = "`memory:` protects nothing between processes: use `file:` for commands on this machine, or a server \
                           such as `redis://host`";
            return Err(Failure::new(USAGE, problem));
        }
        "dynamodb" => ("dynamodb", cfg!(feature = "dynamodb")),
        "amqp" | "amqps" => ("rabbitmq", cfg!(feature = "rabbitmq")),
        "postgres" | "postgresql" => ("postgres", cfg!(feature = "postgres")),
        "unix" => ("redis", cfg!(feature = "redis")),
        _ if scheme.starts_with("redis") || scheme.starts_with("valkey") => ("redis", cfg!(feature = "redis")),
        _ => return Ok(()),
    };
    if is_built { Ok(()) } else { Err(not_built(&scheme, feature)) }
}

/// The failure of a program that lacks this feature.
pub(crate) fn not_built(scheme: &str, feature: &str) -> Failure {
    let problem = format!("this program was built without support for `{scheme}:`");
    Failure::new(USAGE, format!("{problem}: run `cargo install --path tasklock-cli --features {feature}`"))
}

/// Describes the store without secrets.
pub(crate) fn describe(cli: &Cli, lock: &Locker) -> String {
    let backend = lock.capabilities().backend;
    let (address, source) = match (address(cli), &cli.url) {
        (Some(address), Some(_)) => (address, "--url"),
        (Some(address), None) => (address, "TASKLOCK_URL"),
        (None, _) if backend == "redis" => {
            let part =
                |name, default: &str| env::var(name).ok().filter(|value| !value.is_empty()).unwrap_or(default.into());
            let [host, port, database] = [("HOST", "localhost"), ("PORT", "6379"), ("DB", "0")]
                .map(|(name, default)| part(format!("REDIS_{name}"), default));
            (format!("redis://{host}:{port}/{database}"), "REDIS_HOST and similar variables")
        }
        (None, _) => ("file:".to_owned(), "the default"),
    };
    let (place, parameters) = address.split_once('?').unwrap_or((&address, ""));
    let prefix = form_urlencoded::parse(parameters.as_bytes()).find(|(name, _)| name == "prefix");
    let prefix = prefix.map_or("tasklock".into(), |(_, prefix)| prefix);
    let place = match place.split_once("://") {
        _ if matches!(backend, "file" | "socket") => format!("{backend}, in {}", directory(place)),
        Some((scheme, rest)) => format!("{scheme}://{}", rest.rsplit_once('@').map_or(rest, |(_, host)| host)),
        None => backend.to_owned(),
    };
    format!("{place}, prefix {prefix}, from {source}")
}

/// Returns the directory of locks that are files.
fn directory(address: &str) -> String {
    let named = Url::parse(address).map(|url| url.path().to_owned()).unwrap_or_default();
    if !matches!(named.as_str(), "" | "/") {
        return named;
    }
    let own = FileLock::open(&LocalConfig::new());
    own.map_or_else(|error| error.to_string(), |files| files.directory().display().to_string())
}
