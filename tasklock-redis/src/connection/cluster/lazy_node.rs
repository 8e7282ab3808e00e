//! A lazily opened connection to a cluster node.

use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

use tasklock_core::{
    __private::lock,
    backend::{BackendError, StepResult},
};
use tokio::sync::OnceCell;

use crate::connection::node::Node;

/// A cluster node that is connected on first use.
#[derive(Default)]
pub(crate) struct LazyNode {
    node: OnceCell<Arc<Node>>,
    /// The last failed connection attempt, and its time.
    failed: Mutex<Option<(Instant, BackendError)>>,
}

impl LazyNode {
    pub(crate) fn get(&self) -> Option<&Arc<Node>> {
        self.node.get()
    }

    /// Returns the node, and connects if necessary, with one attempt at a time. `asked` is when the caller began to
    /// wait.
    ///
    /// A failed attempt fails all callers that were waiting for it. Otherwise, each caller would wait for the attempts
    /// of all earlier callers.
    pub(crate) async fn open(
        &self,
        asked: Instant,
        open: impl AsyncFnOnce() -> StepResult<Node>,
    ) -> StepResult<Arc<Node>> {
        let failed = || lock(&self.failed);
        let attempt = async || {
            if let Some((_, error)) = failed().as_ref().filter(|(at, _)| *at >= asked) {
                return Err(error.clone());
            }
            let opened = open().await;
            if let Err(error) = &opened {
                *failed() = Some((Instant::now(), error.clone()));
            }
            opened.map(Arc::new)
        };
        self.node.get_or_try_init(attempt).await.cloned()
    }
}
