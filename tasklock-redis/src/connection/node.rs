//! One server: its link, and the calls to it.

use std::{fmt, sync::Arc};

use redis::aio::MultiplexedConnection;
use tasklock_core::backend::StepResult;
use tokio::{runtime::Handle, task::JoinHandle};

use crate::connection::{
    calls::Calls,
    checkup,
    link::{Link, LinkEvent},
    server::Server,
};

/// A single server, or one master of a cluster. Dropping it closes the connections.
pub(crate) struct Node {
    pub(crate) link: Arc<Link>,
    pub(crate) calls: Calls,
    keeper: JoinHandle<()>,
}

impl Node {
    /// Connects. `commands` is an open connection of the caller, if there is one. Calls `on_link_event` when the link
    /// is lost, and when it is open again.
    pub(crate) async fn open(
        server: Server,
        commands: Option<MultiplexedConnection>,
        runtime: &Handle,
        on_link_event: impl Fn(LinkEvent) + Send + Sync + 'static,
    ) -> StepResult<Self> {
        let link = Link::open(server, commands).await?;
        checkup::at_connect(&link).await?;
        let calls = Calls::new(link.clone(), runtime.clone());
        let keeper = runtime.spawn(link.clone().keep(on_link_event));
        Ok(Node { link, calls, keeper })
    }

    pub(crate) async fn ping(&self) -> StepResult<()> {
        self.link.command(&redis::cmd("PING")).await.map(drop)
    }

    pub(crate) fn close(&self) {
        self.link.close();
        self.keeper.abort();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Node").field(&self.link.address()).finish()
    }
}
