//! The errors of PostgreSQL, each with its way out.

use tasklock_core::backend::BackendError;
use tokio_postgres::Error;

/// The error code of `tasklock.check` for a token that no longer holds the lock.
pub(crate) const LOST: &str = "TL001";
/// The error code of transactions that another one has overtaken.
pub(crate) const SERIALIZATION: &str = "40001";

/// The error of a statement that was sent.
pub(crate) fn failed(error: Error) -> BackendError {
    let message = match error.as_db_error() {
        Some(answer) => answer.message().to_owned(),
        None => with_causes(&error),
    };
    refused(error.code().map(tokio_postgres::error::SqlState::code), &message).with_source(error)
}

/// The error of an attempt to connect.
pub(crate) fn not_connected(address: &str, error: Error) -> BackendError {
    let code = error.code().map(tokio_postgres::error::SqlState::code);
    let message = error.as_db_error().map_or_else(|| with_causes(&error), |answer| answer.message().to_owned());
    let text = format!("postgres: cannot connect to {address}: {message}");
    // Wrong password, no such role, no such database, no right to connect.
    let is_refused = code.is_some_and(|code| code.starts_with("28") || matches!(code, "3D000" | "42501"));
    // For example, the server wants a password, and the address has none. The crate has no other sign for it.
    let is_fatal = is_refused || error.to_string() == "invalid configuration";
    if is_fatal { BackendError::fatal(text) } else { BackendError::transient(text) }.with_source(error)
}

/// Classifies an error by the code of the server. Without a code, the server may have carried out the statement.
pub(crate) fn refused(sqlstate: Option<&str>, message: &str) -> BackendError {
    let text = |advice: &str| format!("postgres: {message}{advice}");
    let Some(code) = sqlstate else { return BackendError::unknown(text("")) };
    match (code, &code[..code.len().min(2)]) {
        ("3F000" | "42883" | "42P01", _) => BackendError::fatal(text(MIGRATE)),
        ("42501", _) if message.contains("for database") => BackendError::fatal(text(CREATE)),
        ("42501", _) => BackendError::fatal(text(GRANT)),
        ("TL002", _) => BackendError::fatal(text(ISOLATION)),
        ("25006", _) => BackendError::transient(text(": the server is a replica, or read-only")),
        // A server that shuts down may have committed the statement before.
        ("57P01" | "57P02", _) => BackendError::unknown(text("")),
        // Conflicts, resources, interventions of an operator, and connections.
        (_, "40" | "53" | "55" | "57" | "58" | "08") => BackendError::transient(text("")),
        _ => BackendError::fatal(text("")),
    }
}

pub(crate) const MIGRATE: &str = ": the database has no schema `tasklock`, or the schema is incomplete. Run `tasklock schema \
                                  --apply`, call `PostgresConfig::migrate()`, or add `migrate=true` to the address";
pub(crate) const GRANT: &str = ": a service needs `GRANT USAGE ON SCHEMA tasklock TO …` and `GRANT EXECUTE ON ALL \
                                FUNCTIONS IN SCHEMA tasklock TO …`";
const CREATE: &str = ": only a role with `CREATE` on the database can create the schema";
pub(crate) const ISOLATION: &str =
    ": execute `ALTER ROLE … SET default_transaction_isolation = 'read committed'` for the role of this service";

/// The text of `tokio_postgres::Error` names only the phase. Its causes say what happened.
fn with_causes(error: &Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
