//! The parameters of other clients: which ones tasklock ignores, and what to write for the others.
//!
//! People share one address between their application and tasklock. A parameter may be ignored only if it selects
//! neither a server, a namespace, a login nor TLS.

use super::{
    parameters::Parameter,
    schemes::{Scheme, description},
    stores::Store,
};

/// The stores of a row, by their Cargo features.
type Features = &'static [&'static str];

const POSTGRES: Features = &["postgres"];
const MYSQL: Features = &["mysql"];
const SQL: Features = &["postgres", "mysql"];
const REDIS: Features = &["redis"];
const RABBITMQ: Features = &["rabbitmq"];

/// The stores, the client, and its parameters. The manual's page "Settings" shows this table.
const IGNORED: &[(Features, &str, &str)] = &[
    (SQL, "Prisma", "connection_limit pool_timeout socket_timeout statement_cache_size max_idle_connection_lifetime"),
    (SQL, "Rails", "pool checkout_timeout reaping_frequency idle_timeout prepared_statements encoding reconnect"),
    (SQL, "Symfony", "serverVersion charset"),
    (SQL, "JDBC", "connectTimeout socketTimeout tcpKeepAlive"),
    (POSTGRES, "Prisma", "pgbouncer"),
    (POSTGRES, "Supabase", "supa"),
    (POSTGRES, "SQLAlchemy", "prepared_statement_cache_size"),
    (
        POSTGRES,
        "JDBC",
        "ApplicationName assumeMinServerVersion autosave defaultRowFetchSize loginTimeout preferQueryMode \
         preparedStatementCacheQueries prepareThreshold reWriteBatchedInserts stringtype",
    ),
    (
        POSTGRES,
        "pgx",
        "default_query_exec_mode statement_cache_capacity pool_health_check_period pool_max_conns \
         pool_max_conn_idle_time pool_max_conn_lifetime pool_max_conn_lifetime_jitter pool_min_conns \
         pool_min_idle_conns",
    ),
    (MYSQL, "Prisma", "connect_timeout"),
    (MYSQL, "SQLAlchemy", "binary_prefix use_unicode read_timeout write_timeout"),
    (
        MYSQL,
        "JDBC",
        "allowMultiQueries autoReconnect characterEncoding rewriteBatchedStatements serverTimezone useUnicode \
         zeroDateTimeBehavior",
    ),
    (
        MYSQL,
        "Go",
        "clientFoundRows collation columnsWithAlias interpolateParams loc multiStatements parseTime readTimeout \
         timeout writeTimeout",
    ),
    (
        REDIS,
        "redis-py",
        "client_name decode_responses health_check_interval max_connections protocol retry_on_timeout \
         socket_connect_timeout socket_keepalive socket_timeout",
    ),
    (REDIS, "ioredis", "family"),
    (
        REDIS,
        "go-redis",
        "conn_max_idle_time conn_max_lifetime dial_timeout idle_timeout max_active_conns max_conn_age \
         max_idle_conns max_redirects max_retries max_retry_backoff min_idle_conns min_retry_backoff pool_fifo \
         pool_size pool_timeout read_timeout write_timeout",
    ),
];

/// The clients whose parameters may have `=` in their value, because such addresses are in use.
const WITH_ANY_VALUE: [&str; 2] = ["redis-py", "ioredis"];

/// The parameters of a store's own clients that its backend takes, but whose value it does not check or use.
const UNUSED: &[(Features, &str)] = &[
    (POSTGRES, "client_encoding gssdelegation gsslib krbsrvname max_protocol_version sslcompression sslkeylogfile"),
    (RABBITMQ, "depth fail_if_no_peer_cert"),
];

/// Parts of the names that other clients have for TLS and its verification.
const OF_TLS: &str = "ssl tls cert verif encrypt secur cipher trust peer unauthorized identity servername checkhost \
                      cafile capath cabundle rootca keyfile keystore clientkey privatekey";
/// Parts of the names that other clients have for the login.
const OF_LOGIN: &str = "user login auth token secret credential pass pwd uid";

/// The parameters that select a schema of PostgreSQL. Only the default one, `public`, is ignored.
const SCHEMAS: &str = "schema currentSchema search_path schema_search_path";

/// The stores, the parameters that are rejected, and what to write instead.
const REJECTED: &[(Features, &str, &str)] = &[
    (POSTGRES, "sslaccept", "write `sslmode=verify-full` for `strict`, and otherwise `sslmode=require`"),
    (POSTGRES, "sslidentity", "convert the file to PEM, and write `sslcert=` and `sslkey=`"),
    (POSTGRES, "socket unix_sock unix_socket", "write `host=` with the directory of the socket"),
    (POSTGRES, "server hostname", "write `host=`"),
    (POSTGRES, "username uid", "write `user=`"),
    (POSTGRES, "role", "log in as that role, or write `options=-c%20role%3DNAME`"),
    (POSTGRES, "database db", "write `dbname=`"),
    (POSTGRES, "pwd Pwd", "write `password=`"),
    (POSTGRES, "quarantine", "the schema's owner sets it with `SELECT setval('tasklock.quarantine_seconds', SECONDS)`"),
    (POSTGRES, "TimeZone timezone", "remove it, because locks need no time zone"),
    (
        MYSQL,
        "ssl tls use_ssl use_tls useSSL encrypt require_ssl requireSSL sslmode sslMode",
        "for TLS write `ssl-mode=REQUIRED` or `ssl-mode=VERIFY_IDENTITY`, and for plain text `ssl-mode=DISABLED`",
    ),
    (MYSQL, "sslaccept", "write `ssl-mode=VERIFY_IDENTITY` for `strict`, and otherwise `ssl-mode=REQUIRED`"),
    (MYSQL, "verifyServerCertificate", "write `ssl-mode=VERIFY_CA` for `true`, and otherwise `ssl-mode=REQUIRED`"),
    (MYSQL, "verify_identity ssl_verify_identity ssl_check_hostname", "write `ssl-mode=VERIFY_IDENTITY`"),
    (MYSQL, "verify_ca ssl_verify_cert", "write `ssl-mode=VERIFY_CA` and `ssl-ca=`"),
    (MYSQL, "allowCleartextPasswords", "write `ssl-mode=VERIFY_IDENTITY`, which allows them"),
    (MYSQL, "sslcert", "write `ssl-ca=` for the server's CA, or `ssl-cert=` for this client's certificate"),
    (MYSQL, "unix_socket socketPath", "write `socket=`"),
    (
        MYSQL,
        "user username password host port database db dbname schema",
        "write `mysql://user:password@host:3306/database`",
    ),
    (REDIS, "auth", "write `redis://:password@host`"),
    (REDIS, "scheme secure", "for TLS write `rediss://`, and for plain text `redis://`"),
    (REDIS, "database dbindex virtual_host", "write `db=`"),
    (REDIS, "namespace keyPrefix key_prefix", "write `prefix=`"),
    (REDIS, "master_name redis_sentinel sentinel", "write `redis-sentinel://s1,s2,s3?service=mymaster`"),
    (REDIS, "addr redis_cluster", "list the hosts before the path, as in `redis-cluster://n1,n2,n3`"),
    (REDIS, "sentinel_username sentinelUsername sentinelUser", "write `sentinel_user=`"),
    (REDIS, "sentinel_password sentinelPassword", "write `sentinel_pass=`"),
];

/// Returns whether the store ignores this parameter.
#[must_use]
pub fn is_ignored(store: Store, name: &str) -> bool {
    client_of(store, name).is_some()
}

/// Returns whether to drop the parameter from an address. The error says what to write instead.
pub(super) fn may_drop(store: Store, parameter: &Parameter) -> Result<bool, String> {
    let name = parameter.name.as_str();
    if applies(POSTGRES, SCHEMAS, store, name) {
        if parameter.value == "public" {
            return Ok(true);
        }
        let schema = parameter.harmless_word().unwrap_or("NAME");
        return Err(format!(
            "`{name}={schema}` cannot separate locks, because all schemas of a database would share them: replace it with \
             `prefix={schema}`"
        ));
    }
    if let Some(advice) = replacement_of(store, name) {
        return Err(format!("unknown parameter `{name}`, {advice}"));
    }
    match client_of(store, name) {
        // In `?pgbouncer=true?prefix=staging`, the prefix would be ignored, too.
        Some(client) if parameter.value.contains('=') && !WITH_ANY_VALUE.contains(&client) => {
            Err(format!("the value of `{}` contains `=`: separate parameters with `&`", parameter.named()))
        }
        client => Ok(client.is_some()),
    }
}

/// Returns the parameter that this value has swallowed, like `prefix` in `family=0?prefix=staging`. A script gets that
/// from `"$URL?prefix=staging"`, if the URL already has a parameter. `known` has the parameters of this address's backend.
pub(super) fn swallowed<'a>(store: Store, parameter: &'a Parameter, known: &[&str]) -> Option<&'a str> {
    let Parameter { name, value, .. } = parameter;
    // Any text is a valid password. A prefix with `?` has an error of its own.
    if name == "prefix" || parameter.is_secret() && name != "options" {
        return None;
    }
    let is_unused = is_ignored(store, name) || UNUSED.iter().any(|(stores, names)| applies(stores, names, store, name));
    value.match_indices('=').find_map(|(end, _)| {
        let before = value[..end].trim_end_matches(|c: char| c.is_ascii_alphabetic() || "_-".contains(c));
        let word = &value[before.len()..end];
        // A backend's own `from_url` does not know `prefix`.
        let is_ours = word == "prefix" || known.contains(&word);
        let is_swallowed = if before.ends_with('?') {
            is_ours || concerns_tls(word) || replacement_of(store, word).is_some()
        } else {
            is_ours && is_unused
        };
        is_swallowed.then_some(word)
    })
}

/// Returns what to write for an unknown parameter that may concern TLS or the login. Its mere removal could cost the
/// encryption, or select another user.
pub(super) fn advice(scheme: &str, name: &str) -> Option<String> {
    let store = description(scheme);
    if !concerns_tls(name) {
        return store.login_advice.filter(|_| has_part(name, OF_LOGIN)).map(str::to_owned);
    }
    let has_tls = Scheme::named(scheme).is_some_and(|scheme| scheme.tls);
    let switch = if has_tls { "the scheme already turns on TLS" } else { store.tls_advice };
    Some(store.certificate_advice.map_or_else(|| switch.to_owned(), |certificates| format!("{switch}; {certificates}")))
}

fn concerns_tls(name: &str) -> bool {
    matches!(name, "ca" | "key" | "sni") || has_part(name, OF_TLS)
}

/// Returns whether the name contains one of these parts, in any spelling: `ca_file` and `caFile` contain `cafile`.
fn has_part(name: &str, parts: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['_', '-', '.'], "");
    parts.split(' ').any(|part| name.contains(part))
}

/// Returns what to write instead of a rejected parameter.
fn replacement_of(store: Store, name: &str) -> Option<&'static str> {
    REJECTED.iter().find(|(features, names, _)| applies(features, names, store, name)).map(|(.., advice)| *advice)
}

/// Returns the client to which this ignored parameter belongs.
fn client_of(store: Store, name: &str) -> Option<&'static str> {
    IGNORED.iter().find(|(features, _, names)| applies(features, names, store, name)).map(|(_, client, _)| *client)
}

fn applies(features: Features, names: &str, store: Store, name: &str) -> bool {
    features.contains(&store.description().feature) && names.split(' ').any(|listed| listed == name)
}
