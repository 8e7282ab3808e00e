//! [`Pool`]: how statements reach the server.

use std::sync::Arc;

use tasklock_core::backend::{BackendError, BoxFuture, StepResult};
use tokio_postgres::{Client, Error, SimpleQueryMessage};

use crate::error::{classify_sqlstate, statement_error};

/// The rows of a result. Each value is text, or `None` for `NULL`.
pub type Rows = Vec<Vec<Option<String>>>;

/// Sends statements to PostgreSQL. Implement this trait to use a connection pool that your service already has.
///
// The tests of PostgreSQL run these examples, because they need the pools' crates.
#[cfg_attr(not(doctest), doc = include_str!("pool.markdown"))]
pub trait Pool: Send + Sync + 'static {
    /// Executes one statement, and returns all rows as text.
    ///
    /// Use the *simple query protocol*: [`simple_query`] for `tokio-postgres`, `raw_sql` for `sqlx`. Behind a pooler, a
    /// prepared statement can be another client's. The statement must not run inside a transaction. Other statements
    /// that return no rows may precede it, after a semicolon.
    fn query<'a>(&'a self, sql: &'a str) -> BoxFuture<'a, StepResult<Rows>>;
}

/// A pool whose statements Pgpool-II sends to the primary, whichever functions its settings count as writes.
pub(crate) struct Unbalanced(pub(crate) Arc<dyn Pool>);

impl Pool for Unbalanced {
    fn query<'a>(&'a self, sql: &'a str) -> BoxFuture<'a, StepResult<Rows>> {
        Box::pin(async move { self.0.query(&format!("/*NO LOAD BALANCE*/{sql}")).await })
    }
}

/// Executes one statement with a client of `tokio-postgres`. For implementations of [`Pool`].
///
/// # Errors
///
/// [`BackendError`] if the server refuses the statement or does not answer.
pub async fn simple_query(client: &Client, sql: &str) -> StepResult<Rows> {
    rows_of(client, sql).await.map_err(statement_error)
}

pub(crate) async fn rows_of(client: &Client, sql: &str) -> Result<Rows, Error> {
    let messages = client.simple_query(sql).await?;
    let text = |row: &tokio_postgres::SimpleQueryRow| {
        (0..row.len()).map(|column| row.try_get(column).map(|text| text.map(str::to_owned))).collect()
    };
    let rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(text(row)),
        _ => None,
    });
    rows.collect()
}

/// The error of a [`Pool`] that has no connection, so that it did not send the statement.
pub fn not_sent(error: impl std::error::Error + Send + Sync + 'static) -> BackendError {
    BackendError::transient(format!("postgres: no connection: {error}")).with_source(error)
}

/// The error of a [`Pool`] that has sent the statement. `sqlstate` is the error code of the server, if it has answered.
pub fn sent(sqlstate: Option<&str>, error: impl std::error::Error + Send + Sync + 'static) -> BackendError {
    classify_sqlstate(sqlstate, &error.to_string()).with_source(error)
}
