//! [`Target`]: where and how to connect, after the service and the environment have completed the address.

use std::{path::PathBuf, time::Duration};

use tasklock_connect::{Login, Shown};
use tasklock_core::errors::InvalidUrl;
use tokio_postgres::{
    Config,
    config::{ChannelBinding, TargetSessionAttrs},
};

use crate::config::{
    encryption::Encryption,
    hosts::{Endpoint, endpoints},
    settings::{PostgresConfig, TIMEOUT_RANGE},
    values::Values,
};

/// A dead connection is noticed after about this time, also between two statements.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// With these words in `options`, hosted services select the server.
const ROUTING_OPTIONS: [&str; 4] = ["endpoint=", "project=", "reference=", "cluster="];

pub(crate) struct Target {
    pub(crate) shown: Shown,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) starts_at_random_host: bool,
    pub(crate) database: String,
    pub(crate) login: Login,
    /// The user before the `@`, if the address has no password. It may be a password that lacks its colon.
    pub(crate) user_to_redact: Option<String>,
    pub(crate) passfile: Option<PathBuf>,
    pub(crate) encryption: Encryption,
    /// The other settings, for `tokio-postgres`.
    pub(crate) driver: Config,
    pub(crate) connect_timeout: Duration,
    pub(crate) timeout: Duration,
    /// Names the variables with which psql would reach another server or database.
    pub(crate) ignored: Option<String>,
}

impl Target {
    pub(crate) fn of(config: &PostgresConfig) -> Result<Self, InvalidUrl> {
        Values::of(config).and_then(|values| Self::of_values(&values)).map_err(|why| config.shown.wrong(why))
    }

    fn of_values(values: &Values<'_>) -> Result<Self, String> {
        let config = values.config;
        let endpoints = endpoints(values)?;
        if values.get("requirepeer").is_some() && endpoints.iter().any(Endpoint::is_socket) {
            let named = values.named("requirepeer");
            return Err(format!(
                "tasklock cannot check the owner of a socket: remove `{named}`, and protect the folder"
            ));
        }
        let mut login = config.login.clone();
        if let Some(user) = values.get("user") {
            login.set_user(user);
        }
        if let Some(password) = values.get("password").filter(|_| !login.has_password()) {
            login.set_password(password);
        }
        let database = database(values)?;
        let connect_timeout = values.number("connect_timeout").map(|seconds| Duration::from_secs(seconds.into()));
        Ok(Target {
            shown: config.shown.clone(),
            starts_at_random_host: values.get("load_balance_hosts") == Some("random"),
            user_to_redact: config.login.user().filter(|_| !config.login.has_password()).map(str::to_owned),
            login,
            passfile: values.file("passfile", ".pgpass"),
            encryption: Encryption::of(values)?,
            driver: driver(values, &database, endpoints.len()),
            connect_timeout: connect_timeout.map_or(config.timeout, |time| time.min(TIMEOUT_RANGE.1)),
            timeout: config.timeout,
            ignored: ignored(values, &endpoints, &database),
            endpoints,
            database,
        })
    }
}

/// Returns the database name, which defaults to the user's name. A credentials provider must not change that default,
/// and neither must `PGUSER` unless the address follows the environment.
fn database(values: &Values<'_>) -> Result<String, String> {
    let user = if values.config.follows_environment { values.get("user") } else { values.written("user") };
    match values.get("dbname").or(user).filter(|name| !name.is_empty()) {
        Some(name) => Ok(name.to_owned()),
        None => whoami::username().map_err(|error| format!("names no database, and this user has no name ({error})")),
    }
}

fn driver(values: &Values<'_>, database: &str, hosts: usize) -> Config {
    let mut driver = Config::new();
    let seconds = |name| values.number(name).map(|seconds| Duration::from_secs(seconds.into()));
    driver
        .dbname(database)
        .application_name(
            values.get("application_name").or(values.get("fallback_application_name")).unwrap_or("tasklock"),
        )
        .keepalives(values.get("keepalives").is_none() || values.number("keepalives").is_some())
        .keepalives_idle(seconds("keepalives_idle").unwrap_or(KEEPALIVE))
        .keepalives_interval(seconds("keepalives_interval").unwrap_or(KEEPALIVE / 3))
        .keepalives_retries(values.number("keepalives_count").or(values.number("keepalives_retries")).unwrap_or(3))
        .channel_binding(match values.get("channel_binding") {
            Some("disable") => ChannelBinding::Disable,
            Some("require") => ChannelBinding::Require,
            _ => ChannelBinding::Prefer,
        });
    if let Some(options) = values.get("options") {
        driver.options(options);
    }
    if let Some(ms) = values.number("tcp_user_timeout") {
        driver.tcp_user_timeout(Duration::from_millis(ms.into()));
    }
    if hosts > 1 || values.get("target_session_attrs").is_some_and(|wanted| wanted != "any") {
        driver.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    driver
}

fn ignored(values: &Values<'_>, endpoints: &[Endpoint], database: &str) -> Option<String> {
    let hosts = &values.config.hosts;
    let disagrees = |name: &str, value: &str| match name {
        "host" => hosts.iter().all(|host| host.name.is_empty()) && endpoints.iter().any(|host| host.name != value),
        "hostaddr" => endpoints.iter().any(|host| host.name != value),
        "port" => matches!(&hosts[..], [host] if host.port.is_none()) && value.trim() != "5432",
        "dbname" => value != database,
        "user" => values.get("dbname").is_none() && values.variable("dbname").is_none() && value != database,
        "options" => ROUTING_OPTIONS.iter().any(|word| value.contains(word)),
        _ => true,
    };
    let variables =
        ["host", "hostaddr", "port", "dbname", "user", "service", "options"].into_iter().filter_map(|name| {
            values.variable(name).filter(|(_, value)| disagrees(name, value)).map(|(variable, _)| variable)
        });
    let variables: Vec<_> = variables.filter(|_| !values.config.follows_environment).collect();
    (!variables.is_empty()).then(|| {
        format!(
            "unlike psql, tasklock does not let `{}` choose the server or the database: complete the address, or add \
             `environment=true` to it",
            variables.join("` and `")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(url: &str, variables: &[(&str, &str)]) -> Target {
        let mut config = PostgresConfig::from_url(url).unwrap_or_else(|error| panic!("{url}: {error}"));
        config.environment = Default::default();
        config
            .environment
            .variables
            .extend(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        Target::of(&config).unwrap_or_else(|error| panic!("{url}: {error}"))
    }

    fn place(target: &Target) -> String {
        let hosts: Vec<_> = target.endpoints.iter().map(ToString::to_string).collect();
        format!("{} {}", hosts.join(","), target.database)
    }

    const ELSEWHERE: [(&str, &str); 7] = [
        ("PGHOST", "other"),
        ("PGHOSTADDR", "192.0.2.1"),
        ("PGPORT", "7"),
        ("PGDATABASE", "other"),
        ("PGUSER", "other"),
        ("PGSERVICE", "other"),
        ("PGOPTIONS", "endpoint=other"),
    ];

    #[test]
    fn no_variable_moves_an_address_of_the_first_release() {
        let me = whoami::username().expect("a user");
        for (url, released) in [
            ("postgres:///shop", "localhost:5432 shop"),
            ("postgres://db", &format!("db:5432 {me}")),
            ("postgres://app@db", "db:5432 app"),
            ("postgres://app@db?user=jobs", "db:5432 jobs"),
            ("postgres://app@db/shop?dbname=", "db:5432 app"),
            ("postgres://db/shop?dbname=my+jobs", "db:5432 my jobs"),
            ("postgres://a:1,b,[::1]:3/shop", "a:1,b:5432,[::1]:3 shop"),
            ("postgres://a,/shop", "a:5432 shop"),
            ("postgres://a:1/shop?host=b", "a:1,b:1 shop"),
            ("postgres://a/shop?host=b&port=2", "a:5432,b:2 shop"),
            ("postgres://%2Frun%2Fpg/shop", "/run/pg:5432 shop"),
            ("postgres:///shop?host=/run/pg&port=2", "/run/pg:2 shop"),
        ] {
            for variables in [&[][..], &ELSEWHERE] {
                let target = target(url, variables);
                assert_eq!(place(&target), released, "{url}");
                assert!(target.endpoints.iter().all(|host| host.address.is_none()), "{url}");
                assert_eq!(target.driver.get_options(), None, "{url}");
            }
        }
    }

    #[test]
    fn only_variables_that_disagree_are_named() {
        for (url, variable, value, is_named) in [
            ("postgres:///shop", "PGHOST", "db", true),
            ("postgres:///shop", "PGHOST", "localhost", false),
            ("postgres://db/shop", "PGHOST", "other", false),
            ("postgres:///shop?host=db", "PGHOST", "other", false),
            ("postgres://db/shop", "PGHOSTADDR", "192.0.2.1", true),
            ("postgres://db/shop", "PGPORT", "6432", true),
            ("postgres://db/shop", "PGPORT", "5432", false),
            ("postgres://db:5432/shop", "PGPORT", "6432", false),
            ("postgres://app@db", "PGDATABASE", "shop", true),
            ("postgres://db/shop", "PGDATABASE", "other", false),
            ("postgres://db", "PGUSER", "somebody", true),
            ("postgres://db/shop", "PGUSER", "somebody", false),
            ("postgres://db/shop", "PGSERVICE", "shop", true),
            ("postgres://db/shop", "PGOPTIONS", "endpoint=other", true),
            ("postgres://db/shop", "PGOPTIONS", "-c work_mem=1GB", false),
            ("postgres:///shop?environment=true", "PGHOST", "db", false),
            ("dbname=shop", "PGHOST", "db", false),
        ] {
            let ignored = target(url, &[(variable, value)]).ignored;
            assert_eq!(ignored.is_some_and(|text| text.contains(variable)), is_named, "{url} with {variable}={value}");
        }
    }

    #[test]
    fn parameters_reach_the_driver() {
        let url = "host=a,b port=1,2 dbname=shop keepalives_count=7 keepalives_idle=9 tcp_user_timeout=1500 connect_timeout=3";
        let target = target(url, &[("PGAPPNAME", "jobs")]);
        assert_eq!((place(&target).as_str(), target.connect_timeout.as_secs()), ("a:1,b:2 shop", 3));
        let driver = target.driver;
        assert_eq!((driver.get_keepalives_retries(), driver.get_keepalives_idle().as_secs()), (Some(7), 9));
        assert_eq!(driver.get_tcp_user_timeout(), Some(&Duration::from_millis(1500)));
        assert_eq!(driver.get_application_name(), Some("jobs"));
    }
}
