//! [`Ordered`]: decides which statement gets the next connection.

use std::sync::Arc;

use tasklock_connect::{Turn, Turns};
use tasklock_core::{
    __private::{CallContext, when_overdue},
    backend::{BoxFuture, StepResult},
};

use crate::protocol::pool::{Pool, Rows};

/// A pool that admits one statement per connection, highest priority first. So no statement waits behind a busy
/// connection, and no renewal waits behind new acquisitions.
pub(crate) struct Ordered {
    pool: Arc<dyn Pool>,
    pub(crate) turns: Turns,
}

impl Ordered {
    pub(crate) fn new(pool: Arc<dyn Pool>, connections: usize) -> Self {
        Ordered { pool, turns: Turns::new(connections) }
    }

    pub(crate) async fn query_with_turn(&self, turn: Turn, sql: &str) -> StepResult<Rows> {
        let mut turn = Some(turn);
        when_overdue(self.pool.query(sql), || drop(turn.take())).await
    }
}

impl Pool for Ordered {
    fn query<'a>(&'a self, sql: &'a str) -> BoxFuture<'a, StepResult<Rows>> {
        Box::pin(async move {
            let context = CallContext::current();
            tokio::select! {
                biased;
                turn = self.turns.take(context.priority()) => self.query_with_turn(turn, sql).await,
                // An overdue call skips the queue, because all admitted statements may hang on dead connections for
                // longer than the lease lasts.
                () = context.overdue() => self.pool.query(sql).await,
            }
        })
    }
}
