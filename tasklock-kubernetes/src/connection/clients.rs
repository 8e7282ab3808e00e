//! [`Clients`]: holds the current `kube` client, and replaces it when its credentials or connections are stale.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use jiff::Timestamp;
use kube::{Client, Config};
use tasklock_core::{
    __private::{lock, warn},
    backend::StepResult,
};
use tokio::{runtime::Handle, sync::watch, task::spawn_blocking, time::timeout};

use super::{cluster::Source, login::log_in, transport};
use crate::error::config_error;

/// The least time between two logins, and between two new pools of connections.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How long requests wait for a new pool. It usually takes milliseconds, but needs one of tokio's blocking threads.
const RECONNECTION_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Clients {
    /// `None` after `close`.
    current: Mutex<Option<AuthenticatedClient>>,
    /// Locked during a login.
    settings: Arc<tokio::sync::Mutex<Settings>>,
    /// When the last replacement of the connections began, and a channel that closes at its end.
    reconnected: Mutex<Option<(Instant, watch::Receiver<()>)>>,
    /// A second client with new connections, for hedged releases, and the time of its creation.
    spare: tokio::sync::Mutex<Option<(AuthenticatedClient, Instant)>>,
}

#[derive(Clone)]
pub(super) struct AuthenticatedClient {
    pub(super) client: Client,
    /// The client's settings, in which an exec credential plugin is replaced by the credentials that it has printed.
    config: Arc<Config>,
    renew_at: Option<Timestamp>,
}

struct Settings {
    source: Source,
    config: Config,
    last_login: Option<Instant>,
}

impl Clients {
    pub(super) async fn new(source: Source, config: Config) -> StepResult<Arc<Self>> {
        let current = Mutex::new(Some(AuthenticatedClient::new(config.clone(), true).await?));
        let settings = Arc::new(Settings { source, config, last_login: None }.into());
        Ok(Arc::new(Clients { current, settings, reconnected: Mutex::default(), spare: None.into() }))
    }

    /// Returns the current client, and starts a login if its credentials expire soon. The old credentials stay in use
    /// until that login has succeeded.
    pub(super) fn get(self: &Arc<Self>) -> StepResult<AuthenticatedClient> {
        let current = lock(&self.current).clone().ok_or_else(|| config_error("the client is closed"))?;
        if current.renew_at.is_some_and(|time| time <= Timestamp::now()) {
            self.start_login(false);
        }
        Ok(current)
    }

    /// Uses these connections from now on, unless their credentials are outdated.
    pub(super) fn use_connections(&self, other: AuthenticatedClient) {
        let mut current = lock(&self.current);
        if let Some(current) = current.as_mut().filter(|current| Arc::ptr_eq(&current.config, &other.config)) {
            *current = other;
        }
    }

    /// Replaces all connections in the background.
    pub(super) fn reconnect(self: &Arc<Self>) {
        let (Ok(runtime), Some(current)) = (Handle::try_current(), lock(&self.current).clone()) else { return };
        let mut last = lock(&self.reconnected);
        if last.as_ref().is_some_and(|(began, _)| began.elapsed() < MIN_REFRESH_INTERVAL) {
            return;
        }
        let (in_progress, ended) = watch::channel(());
        *last = Some((Instant::now(), ended));
        let clients = self.clone();
        runtime.spawn_blocking(move || {
            match transport::client(Config::clone(&current.config)) {
                Ok(client) => clients.use_connections(AuthenticatedClient { client, ..current }),
                Err(error) => warn(format_args!("keeping the old connections: {error}")),
            }
            drop(in_progress);
        });
    }

    /// Waits briefly for a replacement in progress. A retry would otherwise get the next dead connection.
    pub(super) async fn until_reconnected(&self) {
        let Some((began, mut ended)) = lock(&self.reconnected).clone() else { return };
        _ = timeout(RECONNECTION_WAIT.saturating_sub(began.elapsed()), ended.changed()).await;
    }

    /// Returns a client whose connections are new.
    pub(super) async fn spare(&self) -> Option<AuthenticatedClient> {
        let mut spare = self.spare.lock().await;
        if spare.as_ref().is_none_or(|(_, made)| made.elapsed() >= MIN_REFRESH_INTERVAL) {
            let current = lock(&self.current).clone()?;
            let made = blocking(move || {
                transport::client(Config::clone(&current.config))
                    .map(|client| AuthenticatedClient { client, ..current })
            });
            *spare = Some((made.await.ok()?.ok()?, Instant::now()));
        }
        spare.as_ref().map(|(spare, _)| spare.clone())
    }

    /// Reads the settings again and logs in, in the background.
    pub(super) fn start_login(self: &Arc<Self>, is_urgent: bool) {
        let Ok(mut settings) = self.settings.clone().try_lock_owned() else { return };
        if settings.last_login.is_some_and(|last| last.elapsed() < MIN_REFRESH_INTERVAL) {
            return;
        }
        let clients = self.clone();
        tokio::spawn(async move {
            let reading = spawn_blocking(move || {
                settings.read_again();
                settings
            });
            let Ok(mut settings) = reading.await else { return };
            match AuthenticatedClient::new(settings.config.clone(), is_urgent).await {
                Ok(new) => lock(&clients.current).iter_mut().for_each(|current| *current = new.clone()),
                Err(error) => warn(format_args!("using the last valid credentials: {error}")),
            }
            settings.last_login = Some(Instant::now());
        });
    }

    /// Waits for the end of a login that is under way.
    pub(super) async fn wait_for_login(&self) {
        drop(self.settings.lock().await);
    }

    pub(super) fn close(&self) {
        lock(&self.current).take();
        _ = self.spare.try_lock().map(|mut spare| spare.take());
    }
}

impl AuthenticatedClient {
    async fn new(mut config: Config, is_urgent: bool) -> StepResult<Self> {
        let renew_at = log_in(&mut config.auth_info, is_urgent).await?;
        blocking(move || {
            Ok(AuthenticatedClient { client: transport::client(config.clone())?, config: Arc::new(config), renew_at })
        })
        .await?
    }
}

impl Settings {
    fn read_again(&mut self) {
        match self.source.read() {
            Ok(config) if config.cluster_url == self.config.cluster_url => self.config = config,
            Ok(_) => warn("kubernetes: the kubeconfig now names another server; restart this process to use it"),
            Err(error) => warn(format_args!("using the last valid settings: {error}")),
        }
    }
}

/// Runs `work` on a blocking thread, and turns a panic into an error. `kube` reads files, and panics on some invalid
/// content.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> StepResult<T> {
    spawn_blocking(work)
        .await
        .map_err(|_| config_error("cannot create a client: check the kubeconfig with `kubectl auth whoami`"))
}
