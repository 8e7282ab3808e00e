//! [`Batches`]: steps that would wait for a connection share one statement, and so one commit.

use std::{
    collections::VecDeque,
    iter,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use tasklock_core::{
    __private::{
        connect::{CallContext, Priority},
        lock,
    },
    FencingToken,
    backend::{BackendError, StepResult},
};
use tokio::{runtime::Handle, sync::oneshot};

use crate::{
    connection::inbox::Inbox,
    protocol::{
        ordered::Ordered,
        pool::{Pool, Rows},
        statement::{self, Step, read_token},
    },
};

/// The most steps in one statement. Each keeps an advisory lock until the commit.
const MAX_BATCH_SIZE: usize = 64;
/// How long batching stays off after the server has rejected a batch, for example because of a missing permission.
const BATCHING_BACKOFF: Duration = Duration::from_secs(60);

pub(super) struct Batches {
    pool: Arc<Ordered>,
    inbox: Arc<Inbox>,
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The waiting steps, with one queue per priority, so that releases need not wait for the disk together with
    /// grants. Each non-empty queue has a task that waits for the next free connection.
    queues: [VecDeque<QueuedStep>; 4],
    rejected_at: Option<Instant>,
}

/// A queued step, and the channel for its token. `None` means that the batch has changed nothing for this step, so the
/// caller must send the step in its own statement.
type QueuedStep = (Step, oneshot::Sender<StepResult<Option<FencingToken>>>);

pub(super) enum Outcome {
    /// A batch has carried out the step.
    Done(FencingToken),
    /// The result of the step's own statement.
    Alone(Rows),
}

impl Batches {
    pub(super) fn new(pool: Arc<Ordered>, inbox: Arc<Inbox>, runtime: Handle) -> Arc<Self> {
        Arc::new(Batches { pool, inbox, runtime, state: Mutex::default() })
    }

    /// Queues the step for a batch. Sends `alone`, the step's own SQL, instead if a connection is free or the batch
    /// skips the step.
    pub(super) async fn send(self: &Arc<Self>, step: impl FnOnce() -> Step, alone: &str) -> StepResult<Outcome> {
        let priority = CallContext::current().priority();
        if let Some(turn) = self.pool.turns.try_take(priority) {
            return self.pool.query_with_turn(turn, alone).await.map(Outcome::Alone);
        }
        let (to, token) = oneshot::channel();
        self.enqueue(priority, (step(), to));
        match token.await.unwrap_or_else(|_| Err(BackendError::unknown("postgres: the runtime has shut down")))? {
            Some(token) => Ok(Outcome::Done(token)),
            None => self.pool.query(alone).await.map(Outcome::Alone),
        }
    }

    fn enqueue(self: &Arc<Self>, priority: Priority, (step, to): QueuedStep) {
        let mut state = self.state();
        if state.rejected_at.is_some_and(|at| at.elapsed() < BATCHING_BACKOFF) {
            return drop(to.send(Ok(None)));
        }
        let queue = &mut state.queues[priority as usize];
        queue.push_back((step, to));
        if queue.len() == 1 {
            self.start(priority);
        }
    }

    /// Spawns the task that sends the next batch. No caller sends it, because a caller may hang or be cancelled.
    fn start(self: &Arc<Self>, priority: Priority) {
        self.runtime.spawn(self.clone().send_batch(priority));
    }

    async fn send_batch(self: Arc<Self>, priority: Priority) {
        let turn = self.pool.turns.take(priority).await;
        let (steps, mut callers): (Vec<_>, Vec<_>) = {
            let queue = &mut self.state().queues[priority as usize];
            let taken =
                iter::from_fn(|| queue.pop_front()).filter(|(_, to)| !to.is_closed()).take(MAX_BATCH_SIZE).unzip();
            if !queue.is_empty() {
                self.start(priority);
            }
            taken
        };
        let sql = statement::batch(&steps, self.inbox.address());
        let answer = tokio::select! {
            biased;
            _ = join_all(callers.iter_mut().map(oneshot::Sender::closed)) => return,
            answer = self.pool.query_with_turn(turn, &sql) => answer,
        };
        let tokens = match answer {
            Ok(rows) if rows.len() == steps.len() => {
                rows.iter().map(|row| Ok(read_token(row.first().and_then(Option::as_deref)))).collect()
            }
            Ok(_) => vec![
                Err(BackendError::unknown("postgres: the answer does not have one row for each step"));
                MAX_BATCH_SIZE
            ],
            Err(error) if error.is_retryable() => vec![Err(error); MAX_BATCH_SIZE],
            // The statement had no effect. One bad key must not fail the other steps.
            Err(error) => {
                tracing::debug!(target: "tasklock", backend = "postgres", "batching is paused for {BATCHING_BACKOFF:?}: {error}");
                self.state().rejected_at = Some(Instant::now());
                vec![Ok(None); MAX_BATCH_SIZE]
            }
        };
        callers.into_iter().zip(tokens).for_each(|(to, token)| drop(to.send(token)));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}
