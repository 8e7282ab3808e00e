//! [`Connection`]: sends requests, and replaces its client if credentials or connections have gone stale.

mod cluster;

use std::{
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use http::{Method, Request, Response, StatusCode, header};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use kube::{Client, Config, client::Body};
use serde_json::Value;
use tasklock_core::{
    __private::{
        connect::{warn, when_overdue},
        lock,
    },
    LockError,
    backend::{BackendError, StepResult},
};
use tasklock_record::StoreTime;
use tokio::runtime::Handle;

use self::cluster::Source;
use crate::{
    config::{KubernetesConfig, check_namespace},
    error::{Place, Verb, setup},
    layout::since_1970,
};

/// A request that is dropped or overdue after this time may have had a dead connection.
const SILENCE: Duration = Duration::from_secs(1);
/// The least time between two new clients. Each may run a login program.
const BETWEEN_CLIENTS: Duration = Duration::from_secs(5);

pub(crate) struct Connection {
    pub(crate) place: Place,
    /// Whether the client checks the certificate of the server.
    pub(crate) is_secure: bool,
    is_trusted: AtomicBool,
    /// `None` after `close`.
    client: Arc<Mutex<Option<Client>>>,
    /// When the last overdue request got its reply.
    answered_late: Mutex<Option<Instant>>,
    /// Locked while a new client is made.
    settings: Arc<tokio::sync::Mutex<Settings>>,
}

struct Settings {
    source: Source,
    config: Config,
    replaced: Option<Instant>,
}

/// A whole reply.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    /// `Null` if the reply is no JSON.
    pub(crate) body: Value,
    pub(crate) time: Option<StoreTime>,
}

impl Connection {
    /// Reads the settings, and sends nothing.
    pub(crate) async fn new(config: &KubernetesConfig) -> Result<Self, LockError> {
        let (runtime, config) = (Handle::try_current().map_err(|_| LockError::NoRuntime)?, config.clone());
        let opening = runtime.spawn_blocking(move || {
            let mut source = Source::of(&config)?;
            let read = source.read()?;
            let namespace = config.namespace.unwrap_or_else(|| read.default_namespace.clone());
            check_namespace(&namespace)?;
            let url = &read.cluster_url;
            let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
            Ok(Connection {
                place: Place { server: format!("{}{port}", url.host().unwrap_or_default()), namespace },
                is_secure: url.scheme_str() == Some("https") && !read.accept_invalid_certs,
                is_trusted: AtomicBool::new(false),
                client: Arc::new(Mutex::new(Some(cluster::client(read.clone())?))),
                answered_late: Mutex::default(),
                settings: Arc::new(Settings { source, config: read, replaced: None }.into()),
            })
        });
        opening.await.map_err(|_| setup("no client can be made: check the kubeconfig with `kubectl auth whoami`"))?
    }

    /// Notes that the server has accepted the settings. A later failure of login or TLS is then temporary: the files may be in
    /// the middle of a rotation, and the server refuses valid tokens while its etcd is down.
    pub(crate) fn trust_settings(&self) {
        self.is_trusted.store(true, Relaxed);
    }

    pub(crate) async fn call(&self, verb: Verb, path: &str, body: Option<&Value>) -> StepResult<Answer> {
        self.finish(verb, self.request(verb, path, body).await?).await
    }

    /// Returns the body of a successful reply while it arrives, and any other reply whole.
    pub(crate) async fn stream(&self, verb: Verb, path: &str) -> StepResult<Result<Body, Answer>> {
        let reply = self.request(verb, path, None).await?;
        Ok(if reply.status().is_success() { Ok(reply.into_body()) } else { Err(self.finish(verb, reply).await?) })
    }

    /// Sends a request a second time only after a refusal whose cause may have passed.
    async fn request(&self, verb: Verb, path: &str, body: Option<&Value>) -> StepResult<Response<Body>> {
        let mut reply = self.send(verb, path, body).await?;
        if reply.status() == StatusCode::FORBIDDEN {
            self.check_readiness(verb, &self.finish(verb, reply).await?).await?;
            reply = self.send(verb, path, body).await?;
        } else if reply.status() == StatusCode::UNAUTHORIZED && self.is_trusted.load(Relaxed) {
            self.replace_client();
            drop(self.settings.lock().await);
            reply = self.send(verb, path, body).await?;
        }
        match reply.status() {
            StatusCode::UNAUTHORIZED => Err(self.stale(self.place.unauthorized())),
            _ => Ok(reply),
        }
    }

    /// A server that has just started refuses everything, also this request, until it has read the Roles.
    async fn check_readiness(&self, verb: Verb, refusal: &Answer) -> StepResult<()> {
        let status = self.finish(Verb::Get, self.send(Verb::Get, "/readyz", None).await?).await?.status;
        if status.is_server_error() || status == StatusCode::FORBIDDEN {
            let error = self.place.refused(verb, refusal.status, &refusal.body);
            return Err(BackendError::transient(format!("{error} (the server may still be starting)")));
        }
        Ok(())
    }

    /// Returns as soon as the head of the reply has arrived.
    async fn send(&self, verb: Verb, path: &str, body: Option<&Value>) -> StepResult<Response<Body>> {
        let client = lock(&self.client).clone().ok_or_else(|| setup("the client is closed"))?;
        let method = match verb {
            Verb::Get | Verb::List | Verb::Watch => Method::GET,
            Verb::Create => Method::POST,
            Verb::Update => Method::PUT,
            Verb::Delete => Method::DELETE,
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::USER_AGENT, concat!("tasklock/", env!("CARGO_PKG_VERSION")))
            .body(body.map_or_else(Body::empty, |body| body.to_string().into_bytes().into()))
            .map_err(|error| setup(format!("a request is invalid: {error}")))?;
        let mut unanswered = Some(Unanswered { connection: self, since: Instant::now() });
        let reply = when_overdue(client.send(request), || drop(unanswered.take())).await;
        // The server is only slow, and a new connection would be slow to open.
        if unanswered.is_none() && reply.as_ref().is_ok_and(|reply| reply.status().is_success()) {
            *lock(&self.answered_late) = Some(Instant::now());
            lock(&self.client).iter_mut().for_each(|present| *present = client.clone());
        }
        mem::forget(unanswered);
        reply.map_err(|error| self.stale(self.place.failed(verb, &error)))
    }

    /// Treats a fatal error of login or TLS as temporary, if these settings have worked before.
    fn stale(&self, error: BackendError) -> BackendError {
        if error.is_retryable() || !self.is_trusted.load(Relaxed) {
            return error;
        }
        self.replace_client();
        BackendError::transient(error.to_string())
    }

    /// Reads the rest of a reply.
    async fn finish(&self, verb: Verb, reply: Response<Body>) -> StepResult<Answer> {
        let date = reply.headers().get(header::DATE);
        let date: Option<Timestamp> = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        let time = date.and_then(since_1970).map(|time| StoreTime::new(time, Duration::from_secs(1)));
        let status = reply.status();
        let body = reply.into_body().collect_bytes().await.map_err(|error| self.place.failed(verb, &error))?;
        Ok(Answer { status, body: serde_json::from_slice(&body).unwrap_or_default(), time })
    }

    /// Makes a new client in the background. Until then, requests use the old one.
    fn replace_client(&self) {
        let Ok(runtime) = Handle::try_current() else { return };
        let Ok(mut settings) = Arc::clone(&self.settings).try_lock_owned() else { return };
        if settings.replaced.is_some_and(|last| last.elapsed() < BETWEEN_CLIENTS) {
            return;
        }
        let present = Arc::clone(&self.client);
        runtime.spawn_blocking(move || {
            match settings.source.read() {
                Ok(config) if config.cluster_url == settings.config.cluster_url => settings.config = config,
                Ok(_) => warn("kubernetes: the kubeconfig now names another server; restart this process to use it"),
                Err(error) => warn(format_args!("the last valid settings are used: {error}")),
            }
            match cluster::client(settings.config.clone()) {
                Ok(client) => lock(&present).iter_mut().for_each(|present| *present = client.clone()),
                Err(error) => warn(format_args!("the last valid credentials are used: {error}")),
            }
            settings.replaced = Some(Instant::now());
        });
    }

    pub(crate) fn close(&self) {
        lock(&self.client).take();
    }
}

/// If the network has forgotten one connection, each idle connection would cost a request its whole time limit.
struct Unanswered<'a> {
    connection: &'a Connection,
    since: Instant,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.since.elapsed() >= SILENCE && *lock(&self.connection.answered_late) < Some(self.since) {
            self.connection.replace_client();
        }
    }
}
