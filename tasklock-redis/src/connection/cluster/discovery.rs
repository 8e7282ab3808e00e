//! Reads the map of the slots, and keeps it current.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use redis::Value;
use tasklock_core::{
    __private::{Backoff, lock},
    LockError,
    backend::{BackendError, StepResult},
};
use tokio::{runtime::Handle, sync::Notify, task::JoinSet};

use super::{
    lazy_node::LazyNode,
    map::Map,
    routing::{Cluster, OnLinkEvent, RoutingTable, no_master},
};
use crate::{
    config::RedisConfig,
    connection::{link::LinkEvent, listener::OnMessage},
    layout::{
        members::Client,
        slot::{COUNT, Slot},
    },
};

/// Minimum and maximum backoff between queries for the slot map, while queries fail or a link is down.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// How often to refresh the slot map in normal operation. The client must learn of a new replica before its master
/// dies.
const REFRESH: Duration = Duration::from_secs(30);
/// Maximum number of new connections that query the slot map concurrently, so that one unresponsive node causes no
/// delay.
const MAX_MAP_QUERIES: usize = 3;

impl Cluster {
    /// Reads the map, and connects to one master.
    pub(crate) async fn open(
        config: RedisConfig,
        client: Client,
        on_message: OnMessage,
        on_link_event: OnLinkEvent,
        runtime: Handle,
    ) -> Result<Arc<Self>, LockError> {
        let cluster = Arc::new_cyclic(|me| Cluster {
            me: me.clone(),
            config,
            client,
            on_message,
            on_link_event,
            warnings: Arc::default(),
            runtime,
            table: Mutex::new(RoutingTable { map: Map::new(), nodes: HashMap::new(), closed: false }),
            recheck_map: Arc::default(),
            map_queries: AtomicUsize::new(0),
            map_updater: Mutex::default(),
        });
        cluster.read_map().await?;
        // Try one subscription now, because the capabilities of the backend depend on whether it can subscribe.
        let masters = cluster.table().map.masters();
        let mut subscribed = Err(no_master());
        for (_, slot) in masters.into_iter().take(MAX_MAP_QUERIES) {
            subscribed = cluster.listen(slot).await;
            if !subscribed.as_ref().is_err_and(BackendError::is_retryable) {
                break;
            }
        }
        subscribed?;
        let map_updater =
            cluster.runtime.spawn(keep_map_current(Arc::downgrade(&cluster), cluster.recheck_map.clone()));
        *lock(&cluster.map_updater) = Some(map_updater);
        Ok(cluster)
    }

    /// Reads the map from the first node that has one. Tries the open connections first, and then all other known
    /// nodes.
    pub(super) async fn read_map(&self) -> StepResult<()> {
        let first = self.map_queries.fetch_add(1, Ordering::Relaxed);
        let (mut open, mut others) = {
            let table = self.table();
            let nodes = table.nodes.iter().filter_map(|(address, node)| Some((address.clone(), node.get()?.clone())));
            let known = self.config.seeds().iter().chain(table.map.nodes()).cloned();
            (nodes.filter(|(_, node)| node.link.is_open()).collect::<Vec<_>>(), known.collect::<Vec<_>>())
        };
        rotate(&mut open, first);
        for (address, node) in open {
            let Ok(answer) = node.link.command(&slots_command()).await else { continue };
            if let Ok(map) = map_in(&answer, &address) {
                self.adopt(map);
                return Ok(());
            }
        }
        others.sort_unstable();
        others.dedup();
        rotate(&mut others, first);
        let mut others = others.into_iter();
        let mut queries = JoinSet::new();
        let mut error = None;
        loop {
            for address in others.by_ref().take(MAX_MAP_QUERIES - queries.len()) {
                let endpoint = self.config.endpoint_at(&address);
                let query = async move { map_in(&endpoint?.ask(&[slots_command()]).await?.remove(0), &address) };
                queries.spawn_on(query, &self.runtime);
            }
            match queries.join_next().await {
                Some(Ok(Ok(map))) => {
                    self.adopt(map);
                    return Ok(());
                }
                // Prefer a permanent error, so that a node that is down does not hide a wrong password.
                Some(Ok(Err(failed))) => error = error.filter(|e: &BackendError| !e.is_retryable()).or(Some(failed)),
                Some(Err(_)) => {}
                None => return Err(error.unwrap_or_else(no_master)),
            }
        }
    }

    /// Replaces the map. Waiters poll if their slot has a new master.
    fn adopt(&self, map: Map) {
        let (before, gone) = {
            let mut table = self.table();
            let before = std::mem::replace(&mut table.map, map.clone());
            let masters = map.masters();
            let is_master = |address: &str| masters.iter().any(|(master, _)| **master == *address);
            let stays = |address: &str, node: &LazyNode| {
                is_master(address) || node.get().is_some_and(|node| node.link.is_open())
            };
            let (stay, gone) = std::mem::take(&mut table.nodes).into_iter().partition(|(at, node)| stays(at, node));
            table.nodes = stay;
            (before, gone)
        };
        // The nodes are dropped, not closed. A caller that still uses one gets a retryable error, and finds the new
        // master.
        drop::<HashMap<_, _>>(gone);
        let has_moved = |slot| before.master(slot).is_some() && before.master(slot) != map.master(slot);
        if (0..COUNT).filter_map(Slot::at).any(has_moved) {
            (self.on_link_event)(LinkEvent::Reopened, &has_moved);
        }
    }

    /// Returns whether the links to all masters in use are open.
    fn has_open_links(&self) -> bool {
        let table = self.table();
        table.nodes.values().all(|node| node.get().is_none_or(|node| node.link.is_open()))
    }
}

/// Queries the map regularly, and after each problem until the problem is over.
async fn keep_map_current(cluster: Weak<Cluster>, recheck_map: Arc<Notify>) {
    loop {
        let _ = tokio::time::timeout(REFRESH, recheck_map.notified()).await;
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            let Some(cluster) = cluster.upgrade() else { return };
            let read = cluster.read_map().await;
            if let Err(error) = &read {
                tracing::debug!(target: "tasklock", backend = "redis", "no node returned the slot map: {error}");
            }
            let is_current = read.is_ok() && cluster.has_open_links();
            drop(cluster);
            backoff.wait().await;
            if is_current {
                break;
            }
        }
    }
}

fn map_in(answer: &Value, asked: &str) -> StepResult<Map> {
    Map::parse(answer, asked).filter(|map| map.known() > 0).ok_or_else(no_master)
}

fn rotate<T>(nodes: &mut [T], first: usize) {
    nodes.rotate_left(first.checked_rem(nodes.len()).unwrap_or(0));
}

fn slots_command() -> redis::Cmd {
    let mut command = redis::cmd("CLUSTER");
    command.arg("SLOTS");
    command
}
