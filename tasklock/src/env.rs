//! [`from_env`]: makes a `Locker` from environment variables.

mod store;
mod variables;
mod warnings;

use std::{env, time::Duration};

use tasklock_core::{
    __private::{log_events, warn},
    LockError, Locker, LockerBuilder,
    errors::{InvalidOption, InvalidUrl},
};

pub use self::store::Origin;
use self::variables::Variables;
use crate::connect::{EntryPoint, connect_with_defaults};

/// Connects to the store that the environment variable `TASKLOCK_URL` names.
///
/// | variable | meaning | default |
/// |---|---|---|
/// | `TASKLOCK_URL` | the address of the store: see [`connect`](crate::connect()) | none |
/// | `REDIS_HOST`, `REDIS_PORT`, `REDIS_DB`, `REDIS_PASSWORD` | a Redis server, if `REDIS_HOST` is set and `TASKLOCK_URL` is not | none, 6379, 0, no password |
/// | `REDIS_SCHEME`; `REDIS_TLS` or `REDIS_SSL`, with its words in any order, and optionally with `USE`, `ENABLE` or `ENABLED` | `true` or `tls` in one of them: TLS to that server, with the feature `redis-tls` | plain text |
/// | `REDIS_USERNAME` | the user that `REDIS_PASSWORD` belongs to | the default user of Redis |
/// | `DEFAULT_TIMEOUT_SEC` | longest wait for a lock: 0 (one attempt) to 2592000 seconds | no limit |
/// | `DEFAULT_LOCK_DURATION_SEC` | time from the last renewal until a lease expires: 0.05 to 86400 seconds | 30 |
/// | `IS_DEBUG` | `true`: logs every wait, grant, renewal, loss and release at level `info`; an unknown value gives a warning | `false` |
///
/// - Options in the address override these variables.
/// - An empty variable counts as not set. Only an empty `TASKLOCK_URL` is an error.
/// - This function does not read `/etc/tasklock/url`, which names the store of the CLI. That file would otherwise move
///   the locks of every service on its machine.
///
/// # Errors
///
/// As [`connect`](crate::connect()). [`LockError::InvalidOption`] names a variable with an invalid value, and its
/// limits.
///
/// [`LockError::InvalidUrl`] if no variable names a store. There is no default, because instances of a service would
/// then not exclude each other.
///
/// # Cancel safety
///
/// As [`connect`](crate::connect()).
pub async fn from_env() -> Result<Locker, LockError> {
    connect_from_env(EntryPoint::Connect).await?.build()
}

/// Connects as [`from_env`] does, and returns the builder. Use it for options that no variable sets, such as an
/// observer.
///
/// # Errors
///
/// As [`from_env`].
///
/// # Cancel safety
///
/// As [`from_env`].
pub async fn connector_from_env() -> Result<LockerBuilder, LockError> {
    connect_from_env(EntryPoint::Connector).await
}

/// [`from_env`] for the CLI, which may have combined the address of the variables with that in its file.
pub async fn from_env_cli(url: &str, origin: Origin) -> Result<Locker, LockError> {
    connect_to(url, origin, &Variables::of(env::vars_os()), EntryPoint::Cli).await?.build()
}

async fn connect_from_env(caller: EntryPoint) -> Result<LockerBuilder, LockError> {
    let variables = Variables::of(env::vars_os());
    let Some((url, origin)) = store::address(&variables)? else {
        let reason = format!("is not set: set it to the address of a store, {}", advice_without_address());
        return Err(InvalidUrl::new(store::URL, reason).into());
    };
    connect_to(&url, origin, &variables, caller).await
}

async fn connect_to(
    url: &str,
    origin: Origin,
    variables: &Variables,
    caller: EntryPoint,
) -> Result<LockerBuilder, LockError> {
    let settings = Settings::read(variables)?;
    warnings::collect(variables, url, origin).into_iter().for_each(warn);
    let connected = connect_with_defaults(url, caller, |builder| settings.apply(builder)).await;
    connected.map_err(|error| warnings::explain(error, variables, url, origin))
}

/// Returns the address that [`from_env`] uses. It may contain a password.
pub fn address_in_environment() -> Result<Option<(String, Origin)>, LockError> {
    store::address(&Variables::of(env::vars_os()))
}

/// Returns examples of addresses, for the error that no store is configured. The text begins with "such as".
#[must_use]
pub fn advice_without_address() -> String {
    warnings::advice_without_address(&Variables::of(env::vars_os()))
}

/// Returns the address that the variables for Redis would give with `REDIS_HOST=localhost`, if they lack only a host. It
/// may contain a password.
pub fn address_on_localhost() -> Result<Option<String>, LockError> {
    store::address_on_localhost(&Variables::of(env::vars_os()))
}

/// Returns the longest wait and the ttl that [`from_env`] uses, unless the address has them.
pub fn times_in_environment() -> Result<(Option<Duration>, Option<Duration>), LockError> {
    Settings::read(&Variables::of(env::vars_os())).map(|settings| (settings.wait, settings.ttl))
}

const WAIT: &str = "DEFAULT_TIMEOUT_SEC";
const TTL: &str = "DEFAULT_LOCK_DURATION_SEC";
const DEBUG: &str = "IS_DEBUG";

#[derive(Debug)]
struct Settings {
    wait: Option<Duration>,
    ttl: Option<Duration>,
    debug: bool,
}

impl Settings {
    fn read(variables: &Variables) -> Result<Self, LockError> {
        let wait = variables.non_empty(WAIT)?.map(|value| seconds(WAIT, &value, 0.0, 2_592_000.0)).transpose()?;
        let ttl = variables.non_empty(TTL)?.map(|value| seconds(TTL, &value, 0.05, 86_400.0)).transpose()?;
        // An invalid value only warns, because other programs use this variable, too, and it only affects logging.
        let debug = variables.non_empty(DEBUG).ok().flatten().is_some_and(|value| {
            flag(DEBUG, &value)
                .inspect_err(|error| warn(format!("{error}; tasklock ignores this variable")))
                .is_ok_and(|on| on)
        });
        Ok(Settings { wait, ttl, debug })
    }

    fn apply(&self, mut builder: LockerBuilder) -> LockerBuilder {
        if let Some(wait) = self.wait {
            builder = builder.wait(wait);
        }
        if let Some(ttl) = self.ttl {
            builder = builder.ttl(ttl);
        }
        if self.debug { log_events(builder) } else { builder }
    }
}

fn seconds(name: &'static str, value: &str, least: f64, most: f64) -> Result<Duration, InvalidOption> {
    let number = value.trim().parse::<f64>().ok().filter(|number| (least..=most).contains(number));
    let duration = number.and_then(|number| Duration::try_from_secs_f64(number).ok());
    duration.ok_or_else(|| {
        InvalidOption::new(name, value, format!("must be a number without a unit, between {least} and {most} seconds"))
    })
}

fn flag(name: &'static str, value: &str) -> Result<bool, InvalidOption> {
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err(InvalidOption::new(name, value, "must be true or false, 1 or 0, yes or no, on or off")),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn read(vars: &[(&str, &str)]) -> Result<Settings, LockError> {
        Settings::read(&Variables::of(vars.iter().copied()))
    }

    #[test]
    fn errors_name_the_value_and_its_limit() {
        for (name, value, limit) in [
            ("DEFAULT_TIMEOUT_SEC", "-1", "between 0 and 2592000 seconds"),
            ("DEFAULT_TIMEOUT_SEC", "30s", "a number without a unit, between 0 and 2592000 seconds"),
            ("DEFAULT_LOCK_DURATION_SEC", "0", "between 0.05 and 86400 seconds"),
            ("DEFAULT_LOCK_DURATION_SEC", "NaN", "between 0.05 and 86400 seconds"),
            ("DEFAULT_LOCK_DURATION_SEC", "1e300", "between 0.05 and 86400 seconds"),
        ] {
            let error = read(&[(name, value)]).unwrap_err();
            assert_matches!(error, LockError::InvalidOption(_));
            let text = error.to_string();
            assert!(text.contains(name) && text.contains(value) && text.contains(limit), "{text}");
        }
        let settings =
            read(&[("DEFAULT_TIMEOUT_SEC", "0.5"), ("DEFAULT_LOCK_DURATION_SEC", "60"), ("IS_DEBUG", "True")]);
        let settings = settings.unwrap();
        assert_eq!(settings.wait, Some(Duration::from_millis(500)));
        assert_eq!(settings.ttl, Some(Duration::from_secs(60)));
        assert!(settings.debug && !read(&[("IS_DEBUG", "verbose")]).unwrap().debug);
    }
}
