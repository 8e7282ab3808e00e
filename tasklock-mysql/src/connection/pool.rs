//! [`Pool`]: the connections of one client.
//!
//! The driver's own pool is unsuitable: it never reloads the password, and an abandoned request can block one of its
//! slots.

use std::{
    mem,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use mysql_async::Conn;
use tasklock_connect::{Turns, pool_size};
use tasklock_core::__private::{CallContext, lock, when_overdue};

use crate::{
    config::MySqlConfig,
    connection::dialer::{Dialer, close, execute},
    error::{Failure, Kind},
    protocol::{Answer, Request},
};

/// Firewalls forget idle connections without notice, so an older one is not used again.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// If a request is dropped or overdue after this long, idle connections without a reply in that time are discarded.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Pool {
    dialer: Dialer,
    pub(crate) connections: usize,
    turns: Turns,
    /// Each connection with the time of its last reply, the latest one last.
    idle: Mutex<Vec<(Conn, Instant)>>,
}

/// The result of a request.
pub(crate) struct Outcome {
    pub(crate) result: Result<Answer, Failure>,
    /// The failure of an earlier attempt that may have written.
    pub(crate) doubt: Option<Failure>,
}

impl Pool {
    pub(crate) fn new(config: &MySqlConfig) -> Self {
        let connections = pool_size(config.connections);
        Pool { dialer: Dialer::new(config), connections, turns: Turns::new(connections), idle: Mutex::default() }
    }

    /// Sends an idempotent request: a retry may execute it twice.
    pub(crate) async fn query(&self, request: &Request) -> Result<Answer, Failure> {
        self.send(request).await.result
    }

    /// Waits for a connection, the most urgent call first. The connection of an overdue renewal counts as closed.
    pub(crate) async fn send(&self, request: &Request) -> Outcome {
        let mut turn = Some(self.turns.take(CallContext::current().priority()).await);
        when_overdue(self.send_now(request), || drop(turn.take())).await
    }

    /// Tries an idle connection, and then a new one. The driver cannot say beforehand whether the server has closed a
    /// connection.
    async fn send_now(&self, request: &Request) -> Outcome {
        let mut doubt = None;
        self.close_idle_since(Instant::now().checked_sub(IDLE_TIMEOUT));
        let idle = self.idle().pop();
        if let Some((connection, _)) = idle {
            match self.execute_on(connection, request).await {
                Err(failure) if failure.kind == Kind::Unknown => doubt = Some(failure),
                Err(failure) if failure.kind == Kind::NotPrimary => {}
                result => return Outcome { result, doubt },
            }
        }
        let result = async { self.execute_on(self.dialer.dial().await?, request).await }.await;
        Outcome { result, doubt }
    }

    pub(crate) async fn close(&self) {
        let closing: Vec<_> =
            mem::take(&mut *self.idle()).into_iter().map(|(connection, _)| close(connection)).collect();
        for task in closing {
            let _ = task.await;
        }
    }

    async fn execute_on(&self, mut connection: Conn, request: &Request) -> Result<Answer, Failure> {
        let mut unanswered = Some(Unanswered { pool: self, sent: Instant::now() });
        let result = when_overdue(execute(&mut connection, request), || drop(unanswered.take())).await;
        mem::forget(unanswered);
        match &result {
            // The other connections lead to the same server.
            Err(Failure { kind: Kind::Unknown | Kind::NotPrimary, .. }) => {
                close(connection);
                self.close_idle_since(Some(Instant::now()));
            }
            _ => {
                let mut idle = self.idle();
                idle.push((connection, Instant::now()));
                // Close surplus connections: an overdue renewal returns its connection even if a new one has replaced
                // it.
                let surplus = idle.len().saturating_sub(self.connections);
                idle.drain(..surplus).for_each(|(connection, _)| drop(close(connection)));
            }
        }
        result
    }

    fn close_idle_since(&self, time: Option<Instant>) {
        let mut idle = self.idle();
        let old = idle.partition_point(|(_, used)| Some(*used) <= time);
        idle.drain(..old).for_each(|(connection, _)| drop(close(connection)));
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Conn, Instant)>> {
        lock(&self.idle)
    }
}

/// A guard that discards stale idle connections when its request is dropped or overdue. If the network has dropped all
/// connections, each of them would otherwise use up a caller's whole time limit.
struct Unanswered<'a> {
    pool: &'a Pool,
    sent: Instant,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.sent.elapsed() >= UNRESPONSIVE_AFTER {
            self.pool.idle().retain(|(_, used)| *used > self.sent);
        }
    }
}
