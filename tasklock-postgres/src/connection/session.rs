//! [`Session`]: one connection, and the task that drives it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::StreamExt;
use tasklock_core::{
    __private::reply_within,
    backend::{BackendError, StepResult},
};
use tokio::{
    sync::{oneshot, watch},
    time::{sleep, timeout},
};
use tokio_postgres::{AsyncMessage, Client};

use crate::{
    connection::{dialer::Dialer, login::Link},
    error::{CHECK_REJECTED, error_text, statement_error_at},
    protocol::pool::{Rows, rows_of},
};

/// The most statements of a connection that are cancelled. If commits hang, each one needs a cancellation of its own.
const MAX_CANCELLED_STATEMENTS: usize = 16;
/// The time that the server gets to finish a statement, before the next cancellation.
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest time for the request that cancels a statement.
const CANCEL_LIMIT: Duration = Duration::from_secs(60);
/// The function of the server that warns if a commit has stopped waiting for its standby.
const WAITS_FOR_STANDBY: &str = "SyncRepWaitForLSN";

/// An open connection. When it is dropped, the statements that the server has not finished are cancelled.
///
/// Never earlier: a cancellation can hit the next statement, whose commit then reports success without the standby.
pub(crate) struct Session {
    client: Client,
    dialer: Arc<Dialer>,
    host: usize,
    counts: Arc<Counts>,
    ended: watch::Receiver<Option<String>>,
    _in_use: oneshot::Sender<()>,
}

#[derive(Default)]
struct Counts {
    /// Statements whose callers have not seen an answer.
    unanswered: AtomicUsize,
    /// The number of commits whose wait for the synchronous standby was interrupted.
    unreplicated: AtomicUsize,
}

impl Session {
    /// Connects to the primary server. `notified` receives the text of each notification, and lives as long as the
    /// connection.
    pub(super) async fn open(dialer: &Arc<Dialer>, notified: impl Fn(&str) + Send + 'static) -> StepResult<Self> {
        let (host, link) = dialer.dial().await?;
        Ok(Self::drive(dialer, host, link, notified))
    }

    /// Connects to the first primary from this host on.
    pub(super) async fn open_from(dialer: &Arc<Dialer>, first: usize) -> StepResult<Self> {
        let (host, link) = dialer.dial_from(first).await?;
        Ok(Self::drive(dialer, host, link, |_| {}))
    }

    fn drive(dialer: &Arc<Dialer>, host: usize, link: Link, notified: impl Fn(&str) + Send + 'static) -> Self {
        let Link { client, mut messages, cancel } = link;
        let counts = Arc::<Counts>::default();
        let (in_use, unused) = oneshot::channel();
        let (end, ended) = watch::channel(None);
        let session = Session { client, dialer: dialer.clone(), host, counts: counts.clone(), ended, _in_use: in_use };
        let (dialer, runtime) = (dialer.clone(), dialer.runtime().clone());
        runtime.spawn(async move {
            let count = &counts;
            let dialer = &dialer;
            let receive = async move {
                loop {
                    match messages.next().await {
                        Some(Ok(AsyncMessage::Notification(notification))) => notified(notification.payload()),
                        Some(Ok(AsyncMessage::Notice(notice))) if notice.routine() == Some(WAITS_FOR_STANDBY) => {
                            count.unreplicated.fetch_add(1, Ordering::AcqRel);
                        }
                        Some(Ok(AsyncMessage::Notice(notice))) if notice.code().code() == CHECK_REJECTED => {
                            dialer.warn_of_rejected_check(notice.message());
                        }
                        Some(Ok(_)) => {}
                        Some(Err(error)) => return error_text(&error),
                        None => return "the connection has ended".to_owned(),
                    }
                }
            };
            // The server does not notice a closed connection while a statement waits. Its sessions would pile up.
            let cancel_the_rest = async {
                let _ = unused.await;
                for _ in 0..2 * (counts.unanswered.load(Ordering::Acquire).min(MAX_CANCELLED_STATEMENTS) + 1) {
                    sleep(CANCEL_INTERVAL).await;
                    // A task of its own, because pgbouncer 1.18 crashes if the request's connection closes early.
                    let request = dialer.runtime().spawn(timeout(CANCEL_LIMIT, cancel()));
                    if !matches!(timeout(dialer.timeout(), request).await, Ok(Ok(Ok(true)))) {
                        break;
                    }
                }
            };
            // Without its client, the connection ends after the last answer.
            tokio::select! {
                why = receive => drop(end.send(Some(dialer.shown().quote(&why)))),
                () = cancel_the_rest => {}
            }
        });
        session
    }

    /// Executes statements, within the time limit of the address.
    pub(super) async fn query(&self, sql: &str) -> StepResult<Rows> {
        let answer = reply_within(self.dialer.timeout(), self.query_without_limit(sql)).await;
        answer.unwrap_or_else(|| Err(self.note_timeout()))
    }

    pub(super) async fn query_without_limit(&self, sql: &str) -> StepResult<Rows> {
        let unreplicated = self.counts.unreplicated.load(Ordering::Acquire);
        self.counts.unanswered.fetch_add(1, Ordering::AcqRel);
        let answer = rows_of(&self.client, sql).await;
        self.counts.unanswered.fetch_sub(1, Ordering::AcqRel);
        if self.counts.unreplicated.load(Ordering::Acquire) != unreplicated {
            return Err(BackendError::unknown("postgres: the commit may not have reached the synchronous standby"));
        }
        answer.map_err(|error| statement_error_at(self.dialer.shown(), error))
    }

    /// Notes that a statement has timed out, and returns its error.
    pub(super) fn note_timeout(&self) -> BackendError {
        self.mark_host_unresponsive();
        BackendError::unknown(format!("postgres: {} does not answer", self.dialer.shown()))
    }

    /// Reports this host as unresponsive, so that the next connection starts with another one.
    pub(super) fn mark_host_unresponsive(&self) {
        self.dialer.mark_unresponsive(self.host);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Returns the reason when the connection has ended.
    pub(super) async fn ended(&self) -> String {
        let mut ended = self.ended.clone();
        ended.wait_for(Option::is_some).await.ok().and_then(|why| why.clone()).unwrap_or_default()
    }
}
