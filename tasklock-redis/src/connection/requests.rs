//! [`Requests`]: sends commands on one connection, and limits how long the server may be silent.

use std::{
    future::pending,
    io,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use redis::{
    Cmd, Pipeline, RedisFuture, RedisResult, Value,
    aio::{ConnectionLike, MultiplexedConnection},
};
use tasklock_core::__private::lock;
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};

/// The size of the message that shows a connection's speed. A larger one would block a narrow link that others share.
const PROBE_BYTES: usize = 4096;

/// A handle to a connection.
///
/// The server answers in order, so the time limit of a request begins again with each reply to an earlier one. A limit
/// from the moment of sending would end a working connection whenever a busy server slows down, and all requests in flight
/// would then have to be withdrawn and repeated.
#[derive(Clone, Debug)]
pub(crate) struct Requests {
    connection: MultiplexedConnection,
    /// `None` for a connection of the caller, which has a limit of its own.
    limit: Option<Arc<SilenceLimit>>,
}

#[derive(Debug)]
struct SilenceLimit {
    timeout: Duration,
    last_reply: Mutex<Instant>,
    congested: Notify,
}

impl Requests {
    pub(crate) fn new(connection: MultiplexedConnection, timeout: Option<Duration>) -> Self {
        let limit = timeout.map(|timeout| {
            Arc::new(SilenceLimit { timeout, last_reply: Mutex::new(Instant::now()), congested: Notify::new() })
        });
        Requests { connection, limit }
    }

    pub(crate) async fn send(&self, command: &Cmd) -> RedisResult<Value> {
        let mut connection = self.connection.clone();
        self.reply(pin!(connection.send_packed_command(command))).await
    }

    async fn reply<T>(&self, mut request: impl Future<Output = RedisResult<T>> + Unpin) -> RedisResult<T> {
        let Some(limit) = &self.limit else { return request.await };
        let mut since = Instant::now();
        loop {
            if let Ok(reply) = timeout_at(since + limit.timeout, &mut request).await {
                *lock(&limit.last_reply) = Instant::now();
                return reply;
            }
            let last_reply = *lock(&limit.last_reply);
            if last_reply <= since {
                return Err(io::Error::from(io::ErrorKind::TimedOut).into());
            }
            since = last_reply;
        }
    }

    /// Returns whether the server echoes [`PROBE_BYTES`] within a sixth of the timeout.
    pub(crate) async fn is_fast(&mut self) -> bool {
        let limit = self.limit.as_ref().map_or(Duration::ZERO, |limit| limit.timeout / 6);
        let message = "x".repeat(PROBE_BYTES);
        let echo = timeout(limit, redis::cmd("PING").arg(&message).query_async::<String>(self)).await;
        matches!(echo, Ok(Ok(echo)) if echo == message)
    }

    /// Notes how long a batch has waited for its answer. Beyond the timeout, the connection is *congested*.
    pub(crate) fn note_wait(&self, wait: Duration) {
        if let Some(limit) = self.limit.as_ref().filter(|limit| wait > limit.timeout) {
            limit.congested.notify_waiters();
        }
    }

    /// Waits until the connection is [congested](Self::note_wait).
    pub(crate) async fn until_congested(&self) {
        match &self.limit {
            Some(limit) => limit.congested.notified().await,
            None => pending().await,
        }
    }
}

impl ConnectionLike for Requests {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(self.send(command))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        all: &'a Pipeline,
        skip: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        let mut connection = self.connection.clone();
        Box::pin(async move { self.reply(pin!(connection.send_packed_commands(all, skip, count))).await })
    }

    fn get_db(&self) -> i64 {
        self.connection.get_db()
    }
}
