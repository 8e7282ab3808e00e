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
const MOST: usize = 64;
/// After the server has refused a batch, for example because of a missing right, all steps go alone for this time.
const PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Batches {
    pool: Arc<Ordered>,
    inbox: Arc<Inbox>,
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// One for each priority, so that releases need not wait for the disk with grants. A task waits for the next connection for each queue that is not empty.
    queues: [VecDeque<Waiting>; 4],
    refused: Option<Instant>,
}

/// A step, and the receiver of its token. `None` means that nothing has changed, and that the step must go alone.
type Waiting = (Step, oneshot::Sender<StepResult<Option<FencingToken>>>);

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

    /// Sends the statement `alone` if a connection is free, or if a batch cannot carry out the step.
    pub(super) async fn send(self: &Arc<Self>, step: impl FnOnce() -> Step, alone: &str) -> StepResult<Outcome> {
        let priority = CallContext::current().priority();
        if let Some(turn) = self.pool.turns.try_take(priority) {
            return self.pool.query_in(turn, alone).await.map(Outcome::Alone);
        }
        let (to, token) = oneshot::channel();
        self.enqueue(priority, (step(), to));
        match token.await.unwrap_or_else(|_| Err(BackendError::unknown("postgres: the runtime has shut down")))? {
            Some(token) => Ok(Outcome::Done(token)),
            None => self.pool.query(alone).await.map(Outcome::Alone),
        }
    }

    fn enqueue(self: &Arc<Self>, priority: Priority, (step, to): Waiting) {
        let mut state = self.state();
        if state.refused.is_some_and(|at| at.elapsed() < PAUSE) {
            return drop(to.send(Ok(None)));
        }
        let queue = &mut state.queues[priority as usize];
        queue.push_back((step, to));
        if queue.len() == 1 {
            self.start(priority);
        }
    }

    /// In a task of its own, because a caller may hang or go.
    fn start(self: &Arc<Self>, priority: Priority) {
        self.runtime.spawn(self.clone().carry(priority));
    }

    async fn carry(self: Arc<Self>, priority: Priority) {
        let turn = self.pool.turns.take(priority).await;
        let (steps, mut callers): (Vec<_>, Vec<_>) = {
            let queue = &mut self.state().queues[priority as usize];
            let taken = iter::from_fn(|| queue.pop_front()).filter(|(_, to)| !to.is_closed()).take(MOST).unzip();
            if !queue.is_empty() {
                self.start(priority);
            }
            taken
        };
        let sql = statement::batch(&steps, self.inbox.address());
        let answer = tokio::select! {
            biased;
            _ = join_all(callers.iter_mut().map(oneshot::Sender::closed)) => return,
            answer = self.pool.query_in(turn, &sql) => answer,
        };
        let tokens = match answer {
            Ok(rows) if rows.len() == steps.len() => {
                rows.iter().map(|row| Ok(read_token(row.first().and_then(Option::as_deref)))).collect()
            }
            Ok(_) => vec![Err(BackendError::unknown("postgres: the answer does not have one row for each step")); MOST],
            Err(error) if error.is_retryable() => vec![Err(error); MOST],
            // The statement had no effect. One bad key must not fail the other steps.
            Err(error) => {
                tracing::debug!(target: "tasklock", backend = "postgres", "batching is paused for {PAUSE:?}: {error}");
                self.state().refused = Some(Instant::now());
                vec![Ok(None); MOST]
            }
        };
        callers.into_iter().zip(tokens).for_each(|(to, token)| drop(to.send(token)));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}
