//! [`Cluster`]: the connections to the masters, and the routing of requests by slot.

use std::{
    collections::HashMap,
    fmt,
    future::Future,
    sync::{Arc, Mutex, MutexGuard, Weak, atomic::AtomicUsize},
    time::Instant,
};

use tasklock_core::{
    __private::lock,
    backend::{BackendError, StepResult},
};
use tokio::{runtime::Handle, sync::Notify, task::JoinHandle};

use super::{
    lazy_node::LazyNode,
    map::{Map, host_of},
};
use crate::{
    config::RedisConfig,
    connection::{link::LinkEvent, listener::OnMessage, node::Node, server::Warnings},
    error::{self, Redirect},
    layout::{members::Client, slot::Slot},
};

/// How many redirections a request follows before it fails with a retryable error.
const MAX_REDIRECTIONS: usize = 5;

/// Called when the link to the master of these slots is lost, and when they have a new or reconnected master.
pub(crate) type OnLinkEvent = Box<dyn Fn(LinkEvent, &dyn Fn(Slot) -> bool) + Send + Sync>;

pub(crate) struct Cluster {
    pub(super) me: Weak<Cluster>,
    pub(super) config: RedisConfig,
    pub(super) client: Client,
    pub(super) on_message: OnMessage,
    pub(super) on_link_event: OnLinkEvent,
    pub(super) warnings: Arc<Warnings>,
    pub(super) runtime: Handle,
    pub(super) table: Mutex<RoutingTable>,
    /// Notified when the map may be wrong.
    pub(super) recheck_map: Arc<Notify>,
    /// Counts the queries for the slot map, so that each query starts at a different node. Nodes sometimes have
    /// different views.
    pub(super) map_queries: AtomicUsize,
    pub(super) map_updater: Mutex<Option<JoinHandle<()>>>,
}

pub(super) struct RoutingTable {
    pub(super) map: Map,
    pub(super) nodes: HashMap<Arc<str>, Arc<LazyNode>>,
    pub(super) closed: bool,
}

impl Cluster {
    /// Returns whether any master in use sends no notifications.
    pub(crate) fn lacks_notifications(&self) -> bool {
        self.table().nodes.values().filter_map(|node| node.get()).any(|node| node.link.lacks_notifications())
    }

    pub(crate) fn is_subscribed(&self, slot: Slot) -> bool {
        self.master_in_use(slot).is_some_and(|node| node.link.is_bound(slot))
    }

    /// Returns the master of this slot, if this client has ever connected to it.
    pub(crate) fn master_in_use(&self, slot: Slot) -> Option<Arc<Node>> {
        let table = self.table();
        table.nodes.get(table.map.master(slot)?)?.get().cloned()
    }

    pub(crate) async fn listen(&self, slot: Slot) -> StepResult<()> {
        let bind = |node: Arc<Node>, _| {
            let channel = self.client.inbox_of(slot);
            async move { node.link.bind(slot, &channel).await }
        };
        self.follow(slot, bind).await
    }

    pub(crate) fn close(&self) {
        let nodes = {
            let mut table = self.table();
            table.closed = true;
            std::mem::take(&mut table.nodes)
        };
        for node in nodes.values().filter_map(|node| node.get()) {
            node.close();
        }
        if let Some(map_updater) = lock(&self.map_updater).take() {
            map_updater.abort();
        }
    }

    /// Handles the end of a subscription to a slot: its master has changed, or soon will.
    pub(crate) fn subscription_ended(&self) {
        self.recheck_map.notify_one();
    }

    /// Runs the request `ask` on the master of the slot, and follows `MOVED` and `ASK` redirections. The second
    /// argument of `ask` is `true` if the node is importing the slot.
    pub(super) async fn follow<T, F>(&self, slot: Slot, ask: impl Fn(Arc<Node>, bool) -> F) -> StepResult<T>
    where
        F: Future<Output = StepResult<T>> + Send,
    {
        let mut error = no_master();
        for _ in 0..MAX_REDIRECTIONS {
            let Some(master) = self.table().map.master(slot).cloned() else { break };
            let node = self.recheck_map_after(self.node(&master).await)?;
            let mut answer = ask(node.clone(), false).await;
            if let Some(Redirect::Ask(to)) = redirect_of(&answer) {
                let to = self.recheck_map_after(self.node(&complete_address(&to, &master)).await)?;
                answer = ask(to, true).await;
            }
            match redirect_of(&answer) {
                Some(Redirect::Moved(to)) => self.moved(slot, &complete_address(&to, &master)),
                Some(Redirect::Ask(_)) => {}
                None => return self.recheck_map_after(answer),
            }
            error = BackendError::transient(format!(
                "redis: the nodes of the cluster redirect a request to each other, among them {master}; if that persists, \
                 run `redis-cli --cluster check`"
            ));
        }
        self.recheck_map_after(Err(error))
    }

    /// Returns the node at this address, and connects to it if necessary.
    pub(super) async fn node(&self, address: &Arc<str>) -> StepResult<Arc<Node>> {
        let asked = Instant::now();
        let lazy = {
            let mut table = self.table();
            if table.closed {
                return Err(BackendError::fatal("redis: the connection was closed"));
            }
            table.nodes.entry(address.clone()).or_default().clone()
        };
        if let Some(node) = lazy.get() {
            return Ok(node.clone());
        }
        let server = self.config.node(address, self.client.inbox(), self.on_message.clone(), self.warnings.clone())?;
        let me = self.me.clone();
        let at = address.clone();
        let on_link_event = move |event| {
            if let Some(me) = me.upgrade() {
                me.on_link_event(&at, event);
            }
        };
        let runtime = self.runtime.clone();
        // Connect in a separate task: several callers may wait for this connection, so cancelling a caller must not end
        // the attempt.
        let open =
            async move { lazy.open(asked, async || Node::open(server, None, &runtime, on_link_event).await).await };
        let opened = self.runtime.spawn(open).await;
        opened.unwrap_or_else(|e| Err(BackendError::transient(format!("redis: {e}"))))
    }

    fn on_link_event(&self, address: &str, event: LinkEvent) {
        let map = self.table().map.clone();
        let is_there = |slot| map.master(slot).is_some_and(|master| **master == *address);
        (self.on_link_event)(event, &is_there);
        if event == LinkEvent::Lost {
            self.recheck_map.notify_one();
        }
    }

    /// Notes that a slot has moved.
    pub(super) fn moved(&self, slot: Slot, to: &str) {
        {
            let map = &mut self.table().map;
            if map.master(slot).is_some_and(|master| **master == *to) {
                return;
            }
            map.moved(slot, to);
        }
        (self.on_link_event)(LinkEvent::Reopened, &|moved| moved == slot);
        self.recheck_map.notify_one();
    }

    /// Passes `answer` through, and triggers a refresh of the slot map if it is a retryable error.
    pub(super) fn recheck_map_after<T>(&self, answer: StepResult<T>) -> StepResult<T> {
        if answer.as_ref().is_err_and(BackendError::is_retryable) {
            self.recheck_map.notify_one();
        }
        answer
    }

    pub(super) fn table(&self) -> MutexGuard<'_, RoutingTable> {
        lock(&self.table)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("nodes", &self.table().nodes.keys()).finish_non_exhaustive()
    }
}

pub(super) fn redirect_of<T>(answer: &StepResult<T>) -> Option<Redirect> {
    answer.as_ref().err().and_then(error::redirect)
}

/// Completes the address in a redirection from the node at `asked`, because a node omits its own host.
pub(super) fn complete_address(named: &str, asked: &str) -> Arc<str> {
    if named.starts_with(':') { format!("{}{named}", host_of(asked)).into() } else { named.into() }
}

pub(super) fn no_master() -> BackendError {
    BackendError::transient("redis: no node of the cluster has this slot")
}
