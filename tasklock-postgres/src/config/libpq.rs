//! The parameters of libpq up to version 18: their names, their variables, and the values that tasklock can honour.

use std::net::IpAddr;

/// Each parameter with its environment variable. Parameters that `target` never reads have no effect in tasklock.
pub(super) const PARAMETERS: [(&str, Option<&str>); 53] = [
    ("application_name", Some("PGAPPNAME")),
    ("channel_binding", Some("PGCHANNELBINDING")),
    ("client_encoding", None),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT")),
    ("dbname", Some("PGDATABASE")),
    ("fallback_application_name", None),
    ("gssdelegation", None),
    ("gssencmode", Some("PGGSSENCMODE")),
    ("gsslib", None),
    ("host", Some("PGHOST")),
    ("hostaddr", Some("PGHOSTADDR")),
    ("keepalives", None),
    ("keepalives_count", None),
    ("keepalives_idle", None),
    ("keepalives_interval", None),
    // The name of `keepalives_count` in tokio-postgres.
    ("keepalives_retries", None),
    ("krbsrvname", None),
    ("load_balance_hosts", Some("PGLOADBALANCEHOSTS")),
    ("max_protocol_version", None),
    ("min_protocol_version", Some("PGMINPROTOCOLVERSION")),
    ("oauth_client_id", None),
    ("oauth_client_secret", None),
    ("oauth_issuer", None),
    ("oauth_scope", None),
    ("options", Some("PGOPTIONS")),
    ("passfile", Some("PGPASSFILE")),
    ("password", Some("PGPASSWORD")),
    ("port", Some("PGPORT")),
    ("replication", None),
    ("require_auth", Some("PGREQUIREAUTH")),
    ("requirepeer", Some("PGREQUIREPEER")),
    ("requiressl", Some("PGREQUIRESSL")),
    ("scram_client_key", None),
    ("scram_server_key", None),
    ("service", Some("PGSERVICE")),
    ("ssl", None),
    ("ssl_max_protocol_version", Some("PGSSLMAXPROTOCOLVERSION")),
    ("ssl_min_protocol_version", Some("PGSSLMINPROTOCOLVERSION")),
    ("sslcert", Some("PGSSLCERT")),
    ("sslcertmode", Some("PGSSLCERTMODE")),
    ("sslcompression", None),
    ("sslcrl", Some("PGSSLCRL")),
    ("sslcrldir", Some("PGSSLCRLDIR")),
    ("sslkey", Some("PGSSLKEY")),
    ("sslkeylogfile", None),
    ("sslmode", Some("PGSSLMODE")),
    ("sslnegotiation", Some("PGSSLNEGOTIATION")),
    ("sslpassword", None),
    ("sslrootcert", Some("PGSSLROOTCERT")),
    ("sslsni", Some("PGSSLSNI")),
    // Ignore `PGTARGETSESSIONATTRS`, which may select a replica for other programs.
    ("target_session_attrs", None),
    ("tcp_user_timeout", None),
    ("user", Some("PGUSER")),
];

/// The parameters that can select another server or database. Hosted services read the name of the server from
/// `options`.
pub(super) const LOCATION_PARAMETERS: [&str; 7] =
    ["host", "hostaddr", "port", "dbname", "service", "options", "load_balance_hosts"];

/// Checks the value of a parameter. The error names it as `named`, which may be a variable.
pub(super) fn check(name: &str, value: &str, named: &str) -> Result<(), String> {
    let wrong = |advice: &str| Err(format!("`{named}={value}`: {advice}"));
    let one_of = |known: &[&str]| match known.contains(&value) {
        true => Ok(()),
        false => wrong(&format!("write one of `{}`", known.join("`, `"))),
    };
    let all = |is_valid: fn(&str) -> bool| value.split(',').map(str::trim).all(|one| one.is_empty() || is_valid(one));
    match (name, value) {
        ("sslmode", _) => one_of(&["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
        ("ssl", "true") | (_, "") => Ok(()),
        ("ssl", _) => wrong("write `ssl=true`, or set `sslmode`"),
        ("channel_binding", _) => one_of(&["disable", "prefer", "require"]),
        ("gssencmode", "require") => wrong("tasklock does not support GSSAPI: encrypt with `sslmode=verify-full`"),
        ("gssencmode", _) => one_of(&["disable", "prefer"]),
        ("hostaddr", _) if !all(|address| address.parse::<IpAddr>().is_ok()) => wrong("write an IP address"),
        ("port", _) if !all(|port| port.parse::<u16>().is_ok_and(|port| port > 0)) => wrong("write 1 to 65535"),
        ("load_balance_hosts", _) => one_of(&["disable", "random"]),
        ("min_protocol_version", _) if value != "3.0" => {
            wrong("tasklock speaks version 3.0, which all servers support")
        }
        ("replication", _) if !["0", "false", "off", "no"].contains(&value) => wrong("locks need a normal connection"),
        ("require_auth", _) => {
            wrong("tasklock cannot check the method: to require SCRAM, write `channel_binding=require`")
        }
        ("scram_client_key" | "scram_server_key", _) => Err(format!("`{named}` is not supported: use a password")),
        ("ssl_max_protocol_version", _) if !matches!(tls_version(value), Some(2..)) => {
            wrong("write `TLSv1.2` or `TLSv1.3`")
        }
        ("ssl_min_protocol_version", _) if tls_version(value).is_none() => wrong("write `TLSv1.2` or `TLSv1.3`"),
        ("sslcertmode", "require") => wrong("tasklock cannot check that the server wants a certificate: write `allow`"),
        ("sslcertmode", _) => one_of(&["disable", "allow"]),
        ("sslnegotiation", _) => one_of(&["postgres", "direct"]),
        ("target_session_attrs", "read-only" | "standby") => wrong("locks need the primary server: write `primary`"),
        ("target_session_attrs", _) => one_of(&["any", "read-write", "primary", "prefer-standby"]),
        _ if is_number(name) && value.trim().parse::<i32>().is_err() => wrong("write a whole number"),
        _ => Ok(()),
    }
}

/// Returns `3` for `TLSv1.3`.
pub(super) fn tls_version(value: &str) -> Option<usize> {
    ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"].iter().position(|known| known.eq_ignore_ascii_case(value))
}

fn is_number(name: &str) -> bool {
    name.starts_with("keepalives") || matches!(name, "connect_timeout" | "tcp_user_timeout")
}
