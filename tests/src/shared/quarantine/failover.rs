//! [`Failover`]: a store whose promoted replica has a quarantine.

// Tests run their futures with `block_on`.
#![allow(async_fn_in_trait)]

use crate::servers::Remote;

/// A server that can have an asynchronous replica.
pub trait Failover: Remote + Sized {
    /// Starts a primary and its replica.
    async fn pair() -> (Self, Self);

    /// Chooses the length of the quarantine on this primary. Returns the parameters that an address needs for it.
    async fn choose_quarantine(&self, seconds: u32) -> String {
        format!("quarantine={seconds}s")
    }

    /// Lets this replica catch up, kills `primary`, and promotes this replica.
    async fn take_over_from(&self, primary: &Self);

    /// Kills this promoted replica, and starts it again as a primary.
    fn crash(&self);
}

#[cfg(feature = "redis-fixture")]
impl Failover for crate::servers::RedisServer {
    async fn pair() -> (Self, Self) {
        let pair = crate::servers::RedisPair::of(Self::start()).await;
        (pair.master, pair.replica)
    }

    async fn take_over_from(&self, primary: &Self) {
        let written = primary.figure("master_repl_offset").await;
        crate::eventually("the replica has caught up", async || self.figure("slave_repl_offset").await >= written)
            .await;
        primary.kill();
        let () = self.ask(&["REPLICAOF", "NO", "ONE"]).await;
    }

    fn crash(&self) {
        self.kill();
        self.restart_empty();
    }
}

#[cfg(feature = "postgres-fixture")]
impl Failover for crate::servers::postgres::Postgres {
    async fn pair() -> (Self, Self) {
        let primary = crate::servers::postgres::own_server().await;
        let standby = primary.replica();
        (primary, standby)
    }

    async fn choose_quarantine(&self, seconds: u32) -> String {
        self.set_quarantine(seconds).await;
        String::new()
    }

    async fn take_over_from(&self, primary: &Self) {
        self.fall_behind(primary).await;
        primary.kill();
        self.promote().await;
    }

    fn crash(&self) {
        self.kill();
        self.restart();
    }
}

#[cfg(feature = "mysql-fixture")]
impl Failover for crate::servers::mysql::MySql {
    async fn pair() -> (Self, Self) {
        Self::with_replica(&[])
    }

    async fn take_over_from(&self, primary: &Self) {
        self.fall_behind(primary).await;
        primary.kill();
        self.promote();
    }

    fn crash(&self) {
        self.kill();
        self.restart();
        self.promote();
    }
}
