//! [`ReadCommitted`]: runs each statement at the isolation level that the steps need.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tasklock_core::backend::{BoxFuture, StepResult};

use crate::protocol::pool::{Pool, Rows};

/// Part of the error with which `tasklock.try_step` rejects other isolation levels. The client matches the text,
/// because errors from a user's pool carry no SQLSTATE.
const WRONG_ISOLATION_ERROR: &str = "needs the isolation level READ COMMITTED";

/// A pool that runs each statement at `READ COMMITTED`.
///
/// It sets the level per transaction, because a session setting would leak to other clients of a pooler. Most servers
/// have the right default, and get the bare statement.
pub(crate) struct ReadCommitted {
    pool: Arc<dyn Pool>,
    has_other_default: AtomicBool,
}

impl ReadCommitted {
    pub(crate) fn new(pool: Arc<dyn Pool>, default_level: &str) -> Self {
        ReadCommitted { pool, has_other_default: AtomicBool::new(default_level != "read committed") }
    }
}

impl Pool for ReadCommitted {
    fn query<'a>(&'a self, sql: &'a str) -> BoxFuture<'a, StepResult<Rows>> {
        Box::pin(async move {
            if !self.has_other_default.load(Ordering::Relaxed) {
                match self.pool.query(sql).await {
                    // The default has changed. The refused statement had no effect.
                    Err(error) if error.to_string().contains(WRONG_ISOLATION_ERROR) => {
                        self.has_other_default.store(true, Ordering::Relaxed);
                    }
                    answer => return answer,
                }
            }
            self.pool.query(&format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {sql}")).await
        })
    }
}
