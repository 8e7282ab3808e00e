//! [`Pool`]: the connections of one client.
//!
//! The driver's pool keeps one password for ever, and an abandoned request can block one of its places.

use std::{
    mem,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use mysql_async::Conn;
use tokio::sync::Semaphore;

use crate::{
    config::MySqlConfig,
    connection::dialer::{Dialer, close, execute},
    error::{Failure, Kind},
    protocol::{Answer, Request},
};

/// Firewalls forget idle connections without notice, so an older one is not used again.
const IDLE: Duration = Duration::from_secs(120);
/// A request that ends without a reply after this time puts the idle connections under suspicion.
const SILENT: Duration = Duration::from_secs(1);

pub(crate) struct Pool {
    dialer: Dialer,
    places: Semaphore,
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
        Pool { dialer: Dialer::new(config), places: Semaphore::new(config.connections), idle: Mutex::default() }
    }

    /// Sends a request that may be executed twice.
    pub(crate) async fn query(&self, request: &Request) -> Result<Answer, Failure> {
        self.send(request).await.result
    }

    /// Tries an idle connection, and then a new one. The driver cannot say beforehand whether the server has closed a connection.
    pub(crate) async fn send(&self, request: &Request) -> Outcome {
        let (_place, mut doubt) = (self.places.acquire().await, None);
        self.close_idle_since(Instant::now().checked_sub(IDLE));
        let idle = self.idle().pop();
        if let Some((connection, _)) = idle {
            match self.on(connection, request).await {
                Err(failure) if failure.kind == Kind::Unknown => doubt = Some(failure),
                Err(failure) if failure.kind == Kind::NotPrimary => {}
                result => return Outcome { result, doubt },
            }
        }
        let result = async { self.on(self.dialer.dial().await?, request).await }.await;
        Outcome { result, doubt }
    }

    pub(crate) async fn close(&self) {
        let closing: Vec<_> =
            mem::take(&mut *self.idle()).into_iter().map(|(connection, _)| close(connection)).collect();
        for task in closing {
            let _ = task.await;
        }
    }

    async fn on(&self, mut connection: Conn, request: &Request) -> Result<Answer, Failure> {
        let unanswered = Unanswered { pool: self, sent: Instant::now() };
        let result = execute(&mut connection, request).await;
        mem::forget(unanswered);
        match &result {
            // The other connections lead to the same server.
            Err(Failure { kind: Kind::Unknown | Kind::NotPrimary, .. }) => {
                close(connection);
                self.close_idle_since(Some(Instant::now()));
            }
            _ => self.idle().push((connection, Instant::now())),
        }
        result
    }

    fn close_idle_since(&self, time: Option<Instant>) {
        let mut idle = self.idle();
        let old = idle.partition_point(|(_, used)| Some(*used) <= time);
        idle.drain(..old).for_each(|(connection, _)| drop(close(connection)));
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Conn, Instant)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Notices a dropped request. If the network has forgotten all connections, each of them would cost a caller its whole time limit.
struct Unanswered<'a> {
    pool: &'a Pool,
    sent: Instant,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.sent.elapsed() >= SILENT {
            self.pool.idle().retain(|(_, used)| *used > self.sent);
        }
    }
}
