//! [`Call`]: one step that waits for the next write of its key.

use std::{future::Future, mem};

use tasklock_core::{
    __private::CallContext,
    backend::{BackendError, StepResult},
};
use tokio::sync::oneshot;

use crate::protocol::Draft;

pub(super) struct Call {
    pub(super) step: Box<dyn Step>,
    pub(super) context: CallContext,
    /// Resolves when the caller drops its future.
    pub(super) caller: oneshot::Receiver<()>,
}

/// The calls for the next write of a key.
#[derive(Default)]
pub(super) struct Batch {
    number: u64,
    calls: Vec<Call>,
}

impl Batch {
    /// Adds a call, and returns the number of its batch.
    pub(super) fn join(&mut self, call: Call) -> u64 {
        self.calls.push(call);
        self.number
    }

    /// Takes the calls of this batch and begins the next one. Returns no calls if another task has taken them.
    pub(super) fn take(&mut self, number: u64) -> Vec<Call> {
        if number != self.number {
            return Vec::new();
        }
        self.number += 1;
        mem::take(&mut self.calls)
    }

    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }
}

pub(super) trait Step: Send {
    /// Applies the step, unless its caller has gone. After a conflict, it is applied again to another draft.
    fn apply(&mut self, draft: &mut Draft<'_>);

    /// Sends the reply of the last application, or the error of the store.
    fn reply(self: Box<Self>, outcome: StepResult<()>);
}

struct TypedStep<F, T> {
    step: F,
    last_result: Option<StepResult<T>>,
    reply_sender: oneshot::Sender<StepResult<T>>,
}

impl Call {
    /// Returns the call, and its reply.
    pub(super) fn new<T: Send + 'static>(
        step: impl Fn(&mut Draft<'_>) -> StepResult<T> + Send + 'static,
    ) -> (Self, impl Future<Output = StepResult<T>> + Send) {
        let (reply_sender, reply) = oneshot::channel();
        let (waiting, caller) = oneshot::channel();
        let reply = async move {
            let _waiting = waiting;
            reply.await.unwrap_or_else(|_| Err(BackendError::unknown("the task that called the store has ended")))
        };
        (
            Call {
                step: Box::new(TypedStep { step, last_result: None, reply_sender }),
                context: CallContext::current(),
                caller,
            },
            reply,
        )
    }
}

impl<T: Send, F: Fn(&mut Draft<'_>) -> StepResult<T> + Send> Step for TypedStep<F, T> {
    fn apply(&mut self, draft: &mut Draft<'_>) {
        self.last_result = (!self.reply_sender.is_closed()).then(|| (self.step)(draft));
    }

    fn reply(self: Box<Self>, outcome: StepResult<()>) {
        let TypedStep { last_result, reply_sender, .. } = *self;
        if let Some(reply) = outcome.map_or_else(|error| Some(Err(error)), |()| last_result) {
            // The caller may have gone.
            let _ = reply_sender.send(reply);
        }
    }
}
