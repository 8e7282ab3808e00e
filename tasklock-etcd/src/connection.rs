//! [`Cluster`]: sends each request to a member that works.

pub(crate) mod grpc;
pub(crate) mod link;
mod search;
pub(crate) mod socket;
mod vote;

use std::{future::Future, pin::pin, sync::Arc, time::Duration};

use tasklock_core::__private::warn;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;

use self::{
    link::{Link, with_timeout},
    search::{SearchResult, maintain_link, search},
};
use crate::{
    config::EtcdConfig,
    error::{Failure, Kind},
    protocol::messages::Method,
};

/// After this time without a reply, the client tests the member.
const SLOW_REPLY_THRESHOLD: Duration = Duration::from_millis(500);
/// The most connections that one request tries.
const MAX_ATTEMPTS: usize = 3;

pub(crate) struct Cluster {
    pub(crate) config: Arc<EtcdConfig>,
    /// The result of the last search.
    search_result: watch::Receiver<SearchResult>,
    /// Notified to make the background task test the current member, and search for another if necessary.
    search_trigger: Arc<Notify>,
    _search_task: AbortOnDropHandle<()>,
}

impl Cluster {
    pub(crate) async fn connect(config: EtcdConfig) -> Result<Self, Failure> {
        let config = Arc::new(config);
        let search_trigger = Arc::new(Notify::new());
        let mut link = search(&config, None).await?;
        let decided = if config.cluster.get().is_none() { vote::decide(&config, &link).await? } else { None };
        if let Some(cluster) = decided {
            config.cluster.get_or_init(|| cluster);
            if let Some(first) = link.identity().filter(|first| first.cluster != cluster) {
                warn(Failure::wrong_cluster(&link.member().shown, first.cluster, cluster).text());
                link = search(&config, None).await?;
            }
        }
        let (sender, search_result) = watch::channel(Ok(link.clone()));
        let search_task = tokio::spawn(maintain_link(config.clone(), link, search_trigger.clone(), sender));
        Ok(Cluster { config, search_result, search_trigger, _search_task: AbortOnDropHandle::new(search_task) })
    }

    /// Sends a request with one reply.
    pub(crate) async fn call<M: Method>(&self, message: &M) -> Result<M::Reply, Failure> {
        self.run(M::WRITES, |link| async move { link.call(message).await }).await
    }

    /// Runs a request, and repeats it on a new connection where that is safe. A write that may have taken effect is not
    /// repeated.
    pub(crate) async fn run<T, F>(&self, writes: bool, request: impl Fn(Arc<Link>) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut attempts = 1;
        loop {
            let link = self.link().await?;
            let failure = match with_timeout(&self.config, link.member(), self.observe(request(link.clone()))).await {
                Ok(reply) => return Ok(reply),
                Err(failure) if failure.kind == Kind::Denied => {
                    return Err(failure.advise(self.config.permission_hint()));
                }
                Err(failure) => failure,
            };
            if failure.ends_connection() {
                link.retire();
            }
            let is_in_doubt = writes && failure.may_have_effect();
            if is_in_doubt || !failure.ends_connection() || attempts == MAX_ATTEMPTS {
                let is_harmless = failure.may_have_effect() && !writes;
                return Err(if is_harmless { failure.into_kind(Kind::Refused) } else { failure });
            }
            attempts += 1;
        }
    }

    /// Closes the connection. A later request opens a new one.
    pub(crate) fn close(&self) {
        if let Ok(link) = &*self.search_result.borrow() {
            link.retire();
        }
    }

    async fn link(&self) -> SearchResult {
        let mut search_result = self.search_result.clone();
        if let Some(link) = search_result.borrow_and_update().as_ref().ok().filter(|link| !link.is_retired()) {
            return Ok(link.clone());
        }
        self.search_trigger.notify_one();
        let ended = |_| {
            Failure::new(
                Kind::Invalid,
                &self.config.shown,
                "the runtime that called `connect` has shut down: connect again",
            )
        };
        search_result.changed().await.map_err(ended)?;
        search_result.borrow().clone()
    }

    /// Starts a search if the request is slow, or is dropped without a reply.
    async fn observe<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        let mut guard = SearchOnDrop(Some(&self.search_trigger));
        let reply = loop {
            match timeout(SLOW_REPLY_THRESHOLD, &mut request).await {
                Ok(reply) => break reply,
                Err(_) => self.search_trigger.notify_one(),
            }
        };
        guard.0 = None;
        reply
    }
}

struct SearchOnDrop<'a>(Option<&'a Notify>);

impl Drop for SearchOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(search_trigger) = self.0 {
            search_trigger.notify_one();
        }
    }
}
