//! [`Listener`]: the connection that receives the notifications for all waiters of this client.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::StreamExt;
use tasklock_core::{
    FencingToken, LossReason,
    backend::{BackendError, Clock, Event, Grant, LeaseId, Mono, Request, StepResult, WaitReply},
};
use tokio::{
    sync::{Notify, mpsc::UnboundedSender, watch},
    time::{sleep, timeout},
};
use tokio_postgres::{AsyncMessage, Client};

use crate::{
    config::PostgresConfig,
    connection::{Messages, open},
    pool::{Pool, simple_query},
    statement::{lease_id_of, single},
};

/// Pauses between attempts to connect again.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// The pause after an attempt that has found a connection pooler.
const POOLER_PAUSE: Duration = Duration::from_secs(60);
/// Time between two checks of the connection.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// The server grants a lock to a waiter for this time. A renewal confirms the grant.
const TO_CONFIRM: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default)]
enum News {
    #[default]
    None,
    Granted(FencingToken),
    /// Call `acquire` at this time.
    Retry(Mono),
}

type Connection = (Client, Messages);

pub(crate) struct Listener {
    config: PostgresConfig,
    pool: Arc<dyn Pool>,
    clock: Clock,
    /// Names the channel, and the advisory lock that shows the server that this client lives.
    inbox: i64,
    listens: AtomicBool,
    waiters: Mutex<HashMap<LeaseId, watch::Sender<News>>>,
    events: UnboundedSender<Event>,
}

impl Listener {
    pub(crate) fn new(
        config: PostgresConfig,
        pool: Arc<dyn Pool>,
        clock: Clock,
        events: UnboundedSender<Event>,
    ) -> Self {
        let inbox = LeaseId::fresh().as_u128() as i64 & i64::MAX;
        let (listens, waiters) = (AtomicBool::new(false), Mutex::default());
        Listener { config, pool, clock, inbox, listens, waiters, events }
    }

    /// Returns the channel for a new waiter, or `None` if it has to poll.
    pub(crate) fn inbox(&self) -> Option<i64> {
        self.listens.load(Ordering::Acquire).then_some(self.inbox)
    }

    /// Call this before each attempt of a waiter, so that no notification is missed.
    pub(crate) fn expect(&self, lease_id: LeaseId) {
        self.waiters().entry(lease_id).or_default().send_replace(News::None);
    }

    pub(crate) fn forget(&self, lease_id: LeaseId) {
        self.waiters().remove(&lease_id);
    }

    /// Waits for the lock, or until this waiter has to call `acquire` again.
    pub(crate) async fn notified(&self, request: &Request) -> WaitReply {
        let Some(mut news) = self.waiters().get(&request.lease_id).map(watch::Sender::subscribe) else {
            return WaitReply::Retry;
        };
        loop {
            let latest = *news.borrow_and_update();
            let changed = match latest {
                News::None => news.changed().await,
                News::Granted(token) => return WaitReply::Granted(Grant::notified(Some(token), request)),
                News::Retry(at) if at > self.clock.now() => tokio::select! {
                    changed = news.changed() => changed,
                    () = self.clock.sleep_until(at) => return WaitReply::Retry,
                },
                News::Retry(_) => return WaitReply::Retry,
            };
            if changed.is_err() {
                return WaitReply::Retry;
            }
        }
    }

    /// Keeps the connection until the future is dropped. `connection` is the first one.
    pub(crate) async fn run(self: Arc<Self>, mut connection: Option<Connection>) {
        let mut pause = PAUSES.0;
        loop {
            if let Some((client, messages)) = connection.take() {
                pause = PAUSES.0;
                // Notifications may have been lost, and waiters may poll.
                let _ = self.events.send(Event::Recheck);
                let why = self.receive(&client, messages).await;
                self.listens.store(false, Ordering::Release);
                tracing::warn!(target: "tasklock", backend = "postgres", "waiters poll until tasklock has connected again: {why}");
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSES.1);
            match self.listen().await {
                Ok(None) => pause = POOLER_PAUSE,
                Ok(listening) => connection = listening,
                Err(error) => tracing::debug!(target: "tasklock", backend = "postgres", "not listening: {error}"),
            }
        }
    }

    /// Returns `None` if the address belongs to a connection pooler, which forwards no notifications.
    pub(crate) async fn listen(&self) -> StepResult<Option<Connection>> {
        let (client, mut messages) = open(self.config.listens_at()).await?;
        let (inbox, notified) = (self.inbox, Notify::new());
        let set_up = async {
            let listening = self.backend(&client).await?;
            let other = single(self.pool.query(BACKEND).await?)?;
            if other == listening || self.backend(&client).await? != listening {
                return Ok(false);
            }
            // The server then notices within 20 s that this client has vanished, and its waiters lose their positions.
            simple_query(
                &client,
                "SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 3; SET tcp_keepalives_count = 3",
            )
            .await?;
            simple_query(&client, &format!("LISTEN tasklock_{inbox}")).await?;
            // A busy pooler can look like a server. But it does not forward this notification.
            self.pool.query(&format!("NOTIFY tasklock_{inbox}")).await?;
            if timeout(self.config.timeout / 2, notified.notified()).await.is_ok() {
                simple_query(&client, &format!("SELECT pg_advisory_lock_shared({inbox})")).await?;
                return Ok(true);
            }
            // Notifications belong to a database.
            if single(simple_query(&client, DATABASE).await?)? != single(self.pool.query(DATABASE).await?)? {
                return Err(BackendError::fatal("postgres: `direct` leads to another database than the address"));
            }
            simple_query(&client, &format!("UNLISTEN tasklock_{inbox}")).await?;
            Ok(false)
        };
        let receive = async {
            while let Some(Ok(message)) = messages.next().await {
                if let AsyncMessage::Notification(_) = message {
                    notified.notify_one();
                }
            }
        };
        // The client works only while the messages are polled.
        let listens = tokio::select! {
            listens = timeout(self.config.timeout, set_up) => listens.map_err(|_| ended())??,
            () = receive => return Err(ended()),
        };
        self.listens.store(listens, Ordering::Release);
        Ok(listens.then_some((client, messages)))
    }

    async fn backend(&self, client: &Client) -> StepResult<Option<String>> {
        single(simple_query(client, BACKEND).await?)
    }

    /// Returns the reason when the connection no longer works.
    async fn receive(&self, client: &Client, mut messages: Messages) -> String {
        let heartbeat = async {
            let Ok(first) = self.backend(client).await else { return ended().to_string() };
            loop {
                sleep(HEARTBEAT).await;
                match timeout(self.config.timeout, self.backend(client)).await {
                    Ok(Ok(backend)) if backend == first => {}
                    Ok(Ok(_)) => {
                        return "another process of the server answers, as behind a connection pooler".to_owned();
                    }
                    Ok(Err(error)) => return error.to_string(),
                    Err(_) => return ended().to_string(),
                }
            }
        };
        let received = async {
            loop {
                match messages.next().await {
                    Some(Ok(AsyncMessage::Notification(notification))) => self.notify(notification.payload()),
                    Some(Ok(_)) => {}
                    Some(Err(error)) => return error.to_string(),
                    None => return ended().to_string(),
                }
            }
        };
        tokio::select! {
            why = heartbeat => why,
            why = received => why,
        }
    }

    fn notify(&self, text: &str) {
        let mut words = text.split(' ');
        let (Some(kind), Some(lease_id)) = (words.next(), words.next().and_then(lease_id_of)) else { return };
        if kind == "lost" {
            return drop(self.events.send(Event::Lost(lease_id, LossReason::Revoked)));
        }
        let (received, waiters) = (self.clock.now(), self.waiters());
        let Some(waiter) = waiters.get(&lease_id) else { return };
        let news = match (kind, words.next().and_then(|token| token.parse().ok())) {
            ("granted", Some(token)) => News::Granted(FencingToken::new(token)),
            ("granted", ..) => News::Retry(received),
            // If the waiter before this one hangs, its grant ends after this time.
            ("next", ..) => News::Retry(received.after(TO_CONFIRM)),
            _ => return,
        };
        waiter.send_replace(news);
    }

    fn waiters(&self) -> MutexGuard<'_, HashMap<LeaseId, watch::Sender<News>>> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The process of the server behind a connection. It changes behind a pooler.
const BACKEND: &str = "SELECT pg_backend_pid()";

/// Two databases have different answers. A number, because the text of a time depends on the settings of the connection.
const DATABASE: &str =
    "SELECT concat_ws(' ', (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint, current_database())";

fn ended() -> BackendError {
    BackendError::transient("postgres: the connection for notifications has ended")
}
