//! [`CallContext`]: what the connections of a backend need to know about the call that they serve.
//!
//! The context is a task-local value, because it has to pass through traits that users implement, such as
//! `RecordStore`.

use std::{
    future::{Future, pending},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

tokio::task_local! {
    static CURRENT: CallContext;
}

/// The order in which calls get a connection: the first variant comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Priority {
    /// Renewals and confirmations. A delay can cost a holder its lock.
    Held,
    /// Calls that continue work in progress: a waiter's later attempts, the remaining keys of `all`, and value calls
    /// under a lock.
    #[default]
    Begun,
    /// Releases and withdrawals. They alternate with `Begun` calls, because thousands of either kind may be queued.
    Ending,
    /// First attempts, and queries such as `inspect`.
    New,
}

/// One call of the core to a backend. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct CallContext(Arc<ContextState>);

#[derive(Debug, Default)]
struct ContextState {
    priority: Priority,
    is_patient: AtomicBool,
    has_reply: AtomicBool,
    is_idempotent: AtomicBool,
    /// Whether renewals are known to be slow. If so, exceeding the backend's own time limit does not make the call
    /// overdue.
    is_slow: bool,
    /// Cancelled when the call becomes overdue. Set only for renewals, because no other call continues after the core
    /// has given up on its connection.
    overdue: Option<CancellationToken>,
}

impl CallContext {
    /// Returns a context for work that a backend does for several calls.
    #[must_use]
    pub fn new(priority: Priority) -> Self {
        CallContext(Arc::new(ContextState { priority, ..ContextState::default() }))
    }

    /// Creates the context for a renewal that keeps running when it is overdue. Both the core and the backend can
    /// cancel `overdue`.
    pub(crate) fn of_renewal(overdue: CancellationToken, is_slow: bool) -> Self {
        let priority = Priority::Held;
        let is_patient = AtomicBool::new(true);
        CallContext(Arc::new(ContextState {
            priority,
            is_patient,
            is_slow,
            overdue: Some(overdue),
            ..ContextState::default()
        }))
    }

    /// Returns the context of the running call. A task that the backend spawns needs [`scope`](Self::scope).
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(Clone::clone).unwrap_or_default()
    }

    /// Runs `call` in this context.
    pub fn scope<F: Future>(self, call: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, call)
    }

    /// Returns how urgent the call is.
    #[must_use]
    pub fn priority(&self) -> Priority {
        self.0.priority
    }

    /// Returns whether the core keeps waiting for a reply after the backend's own time limit has passed.
    #[must_use]
    pub fn is_patient(&self) -> bool {
        self.0.is_patient.load(Relaxed)
    }

    /// Declares that this call is safe to execute twice. An acquisition is idempotent, but a swap or breaking a lock is
    /// not.
    pub fn set_idempotent(&self) {
        self.0.is_idempotent.store(true, Relaxed);
    }

    /// Returns whether the backend has [declared](Self::set_idempotent) this call idempotent.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        self.0.is_idempotent.load(Relaxed)
    }

    /// Returns whether this renewal is overdue: the core treats its connection as dead, but still waits in case the
    /// store is only slow.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.0.overdue.as_ref().is_some_and(CancellationToken::is_cancelled)
    }

    /// Completes when the call [is overdue](Self::is_overdue).
    pub async fn overdue(&self) {
        match &self.0.overdue {
            Some(overdue) => overdue.cancelled().await,
            None => pending().await,
        }
    }

    pub(crate) fn set_patient(&self, is_patient: bool) {
        self.0.is_patient.store(is_patient, Relaxed);
    }

    /// Returns whether a request has succeeded since this method was last called. One backend call may send several
    /// requests.
    pub(crate) fn take_reply(&self) -> bool {
        self.0.has_reply.swap(false, Relaxed)
    }
}

/// Waits for the reply to one request. Returns `None` after `limit`, unless the core [is
/// patient](CallContext::is_patient).
pub fn reply_within<T, E>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Option<Result<T, E>>> {
    // Box the client library's large future. Each async layer would double its size, until a debug build overflows its
    // stack.
    let mut request = Box::pin(request);
    async move {
        let context = CallContext::current();
        let reply = match timeout(limit, &mut request).await {
            Ok(reply) => reply,
            Err(_) if context.is_patient() => {
                context.0.overdue.iter().filter(|_| !context.0.is_slow).for_each(CancellationToken::cancel);
                request.await
            }
            Err(_) => return None,
        };
        context.0.has_reply.fetch_or(reply.is_ok(), Relaxed);
        Some(reply)
    }
}

/// Waits for `request`, and calls `give_up_connection` if the request becomes overdue meanwhile.
///
/// The core retries an overdue renewal, but does not drop the first request, because it cannot tell a slow store from a
/// dead connection. So `give_up_connection` must have the same effect on the connections as dropping the request.
pub fn when_overdue<T>(request: impl Future<Output = T>, give_up_connection: impl FnOnce()) -> impl Future<Output = T> {
    // On the heap for the same reason as in `reply_within`.
    let mut request = Box::pin(request);
    async move {
        let context = CallContext::current();
        tokio::select! {
            biased;
            reply = &mut request => return reply,
            // If the call was already overdue, keep the connection: this request is new, and has not waited long for
            // its reply.
            () = context.overdue(), if !context.is_overdue() => give_up_connection(),
        }
        request.await
    }
}
