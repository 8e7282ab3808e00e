//! A Redis master with one replica.

use futures_util::future::LocalBoxFuture;
use tasklock::redis::{Value, pipe};

use super::{RedisServer, Server};
use crate::eventually;

/// A master and its replica, without sentinels. The shared scenarios use `replicas=1`.
#[derive(Debug)]
pub struct RedisPair {
    /// The master.
    pub master: RedisServer,
    /// Its replica.
    pub replica: RedisServer,
}

impl Server for RedisPair {
    async fn start() -> Self {
        Self::of(RedisServer::start()).await
    }

    fn url(&self) -> String {
        self.master.url()
    }

    fn plain_url(&self) -> String {
        self.master.plain_url()
    }

    fn parameters(&self) -> &'static str {
        "timeout=30s&replicas=1&quarantine=0"
    }

    fn assert_clean(&self) -> LocalBoxFuture<'_, ()> {
        self.master.assert_clean()
    }
}

impl RedisPair {
    /// Makes this server a master, and gives it a fresh replica. Returns when that replica confirms writes.
    ///
    /// # Panics
    ///
    /// If a server does not answer.
    pub async fn of(master: RedisServer) -> Self {
        let _: Value = master.ask(&["REPLICAOF", "NO", "ONE"]).await;
        // After a synchronization without a file, the replica may get its first write a second late.
        let _: Value = master.ask(&["CONFIG", "SET", "repl-diskless-sync", "no"]).await;
        let replica = RedisServer::start();
        let _: Value = replica.ask(&["REPLICAOF", "127.0.0.1", &master.port().to_string()]).await;
        let mut probe = pipe();
        probe.set("probe", "").ignore().del("probe").ignore().cmd("WAIT").arg(1).arg(100);
        let confirms =
            async || probe.query_async::<(u32,)>(&mut master.connection().await).await.expect("a count") == (1,);
        eventually("the replica confirms a write", confirms).await;
        RedisPair { master, replica }
    }
}
