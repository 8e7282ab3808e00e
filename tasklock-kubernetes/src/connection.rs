//! [`Connection`]: sends requests, and notices that credentials or connections have gone stale.

mod clients;
mod cluster;
mod files;
mod login;
mod throttle;
mod transport;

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
use kube::client::Body;
use serde_json::Value;
use tasklock_core::{
    __private::{CallContext, Priority, lock, when_overdue},
    LockError,
    backend::{BackendError, StepResult},
};
use tasklock_record::StoreTime;
use tokio::{runtime::Handle, time::sleep};

use self::{
    clients::{Clients, blocking},
    cluster::Source,
    throttle::Throttle,
};
use crate::{
    config::{KubernetesConfig, check_namespace},
    error::{Place, Verb, config_error, is_broken_connection},
    layout::since_1970,
};

/// If a request is dropped or becomes overdue after waiting this long, its connection may be dead.
const DEAD_CONNECTION_THRESHOLD: Duration = Duration::from_secs(1);
/// How long a release waits before it is sent again on a new connection. The delay is short, because the CLI waits only
/// 2 s for its last release.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How often to retry a request that the server has throttled.
const MAX_THROTTLE_RETRIES: u32 = 2;

pub(crate) struct Connection {
    pub(crate) place: Place,
    /// Whether the client checks the certificate of the server.
    pub(crate) is_secure: bool,
    settings_have_worked: AtomicBool,
    /// Whether the connection of the last request has broken.
    was_broken: AtomicBool,
    clients: Arc<Clients>,
    throttle: Throttle,
    /// When the last overdue request got its reply.
    answered_late: Mutex<Option<Instant>>,
}

/// A whole reply.
pub(crate) struct BufferedResponse {
    pub(crate) status: StatusCode,
    /// A text if the reply is no JSON.
    pub(crate) body: Value,
    pub(crate) time: Option<StoreTime>,
}

impl Connection {
    /// Reads the settings, runs a login program, and sends nothing.
    pub(crate) async fn new(config: &KubernetesConfig) -> Result<Self, LockError> {
        Handle::try_current().map_err(|_| LockError::NoRuntime)?;
        let own = config.clone();
        let read = move || Source::of(&own).and_then(|mut source| Ok((source.read()?, source)));
        let (read, source) = blocking(read).await??;
        let namespace = config.namespace.clone().unwrap_or_else(|| read.default_namespace.clone());
        check_namespace(&namespace)?;
        let url = &read.cluster_url;
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        Ok(Connection {
            place: Place { server: format!("{}{port}", url.host().unwrap_or_default()), namespace },
            is_secure: url.scheme_str() == Some("https") && !read.accept_invalid_certs,
            settings_have_worked: AtomicBool::new(false),
            was_broken: AtomicBool::new(false),
            clients: Clients::new(source, read).await?,
            throttle: Throttle::default(),
            answered_late: Mutex::default(),
        })
    }

    /// Notes that the server has accepted the settings. A later failure of login or TLS is then temporary: the files
    /// may be in the middle of a rotation, and the server refuses valid tokens while its etcd is down.
    pub(crate) fn trust_settings(&self) {
        self.settings_have_worked.store(true, Relaxed);
    }

    pub(crate) async fn call(&self, verb: Verb, path: &str, body: Option<&Value>) -> StepResult<BufferedResponse> {
        self.read_body(verb, self.request(verb, path, body).await?).await
    }

    /// Returns the body of a successful reply while it arrives, and any other reply whole.
    pub(crate) async fn stream(&self, verb: Verb, path: &str) -> StepResult<Result<Body, BufferedResponse>> {
        let reply = self.request(verb, path, None).await?;
        Ok(if reply.status().is_success() { Ok(reply.into_body()) } else { Err(self.read_body(verb, reply).await?) })
    }

    /// Sends a request a second time only after a refusal whose cause may have passed.
    async fn request(&self, verb: Verb, path: &str, body: Option<&Value>) -> StepResult<Response<Body>> {
        let mut reply = self.send(verb, path, body).await?;
        let mut repeats = 0..MAX_THROTTLE_RETRIES;
        while reply.status() == StatusCode::TOO_MANY_REQUESTS && self.throttle.note(reply.headers()) {
            if repeats.next().is_none() || self.throttle.wait().await.is_err() {
                break;
            }
            reply = self.send(verb, path, body).await?;
        }
        if reply.status() == StatusCode::FORBIDDEN {
            self.check_readiness(verb, &self.read_body(verb, reply).await?).await?;
            reply = self.send(verb, path, body).await?;
        } else if reply.status() == StatusCode::UNAUTHORIZED && self.settings_have_worked.load(Relaxed) {
            self.clients.start_login(true);
            self.clients.wait_for_login().await;
            reply = self.send(verb, path, body).await?;
        }
        match reply.status() {
            StatusCode::UNAUTHORIZED => Err(self.downgrade_auth_error(self.place.unauthorized())),
            _ => Ok(reply),
        }
    }

    /// Returns a transient error if the server may still be starting. Until it has read the Roles, a server rejects
    /// every request, including this one to `/readyz`.
    async fn check_readiness(&self, verb: Verb, refusal: &BufferedResponse) -> StepResult<()> {
        let status = self.read_body(Verb::Get, self.send(Verb::Get, "/readyz", None).await?).await?.status;
        if status.is_server_error() || status == StatusCode::FORBIDDEN {
            let error = self.place.refused(verb, refusal.status, &refusal.body);
            return Err(BackendError::transient(format!("{error} (the server may still be starting)")));
        }
        Ok(())
    }

    /// Returns as soon as the head of the reply has arrived.
    async fn send(&self, verb: Verb, path: &str, body: Option<&Value>) -> StepResult<Response<Body>> {
        self.throttle.wait().await.map_err(|left| self.place.throttled(left))?;
        self.clients.until_reconnected().await;
        let current = self.clients.get()?;
        let request = build(verb, path, body)?;
        let mut unanswered = Some(PendingRequest { connection: self, since: Instant::now() });
        let is_release =
            CallContext::current().priority() == Priority::Ending && matches!(verb, Verb::Get | Verb::Update);
        let reply = tokio::select! {
            biased;
            reply = when_overdue(current.client.send(request), || drop(unanswered.take())) => reply,
            Some(reply) = Box::pin(self.send_copy(verb, path, body)), if is_release => Ok(reply),
        };
        // An overdue request has succeeded, so the server is only slow. Keep using these connections, because a new
        // connection would be slow to open.
        if unanswered.is_none() && reply.as_ref().is_ok_and(|reply| reply.status().is_success()) {
            *lock(&self.answered_late) = Some(Instant::now());
            self.clients.use_connections(current);
        }
        mem::forget(unanswered);
        // Reconnect after two broken connections in a row, because the network has probably closed all of them. After
        // only one, keep the other connections, because new connections may fail.
        let is_broken = reply.as_ref().is_err_and(is_broken_connection);
        if self.was_broken.swap(is_broken, Relaxed) && is_broken {
            self.clients.reconnect();
        }
        reply.map_err(|error| self.downgrade_auth_error(self.place.failed(verb, &error)))
    }

    /// Sends a slow request of a release once more, on a new connection. A process that stops has no time to find out
    /// that its connection is dead. At most one copy can match the version, and the backend recognizes its own write
    /// after a conflict.
    async fn send_copy(&self, verb: Verb, path: &str, body: Option<&Value>) -> Option<Response<Body>> {
        sleep(HEDGE_DELAY).await;
        let spare = self.clients.spare().await?;
        let reply = spare.client.send(build(verb, path, body).ok()?).await.ok()?;
        // Any other refusal says nothing about the first copy.
        if !reply.status().is_success() && reply.status() != StatusCode::CONFLICT {
            return None;
        }
        self.clients.use_connections(spare);
        Some(reply)
    }

    /// Treats a fatal error of login or TLS as temporary, if these settings have worked before.
    fn downgrade_auth_error(&self, error: BackendError) -> BackendError {
        if error.is_retryable() || !self.settings_have_worked.load(Relaxed) {
            return error;
        }
        self.clients.start_login(true);
        BackendError::transient(error.to_string())
    }

    /// Reads the rest of a reply.
    async fn read_body(&self, verb: Verb, reply: Response<Body>) -> StepResult<BufferedResponse> {
        let date = reply.headers().get(header::DATE);
        let date: Option<Timestamp> = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        let time = date.and_then(since_1970).map(|time| StoreTime::new(time, Duration::from_secs(1)));
        let status = reply.status();
        let body = reply.into_body().collect_bytes().await.map_err(|error| self.place.failed(verb, &error))?;
        let body = serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into());
        Ok(BufferedResponse { status, body, time })
    }

    pub(crate) fn close(&self) {
        self.clients.close();
    }
}

fn build(verb: Verb, path: &str, body: Option<&Value>) -> StepResult<Request<Body>> {
    let method = match verb {
        Verb::Get | Verb::List | Verb::Watch => Method::GET,
        Verb::Create => Method::POST,
        Verb::Update => Method::PUT,
        Verb::Delete => Method::DELETE,
    };
    Request::builder()
        .method(method)
        .uri(path)
        .header(header::ACCEPT, "application/json")
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::USER_AGENT, concat!("tasklock/", env!("CARGO_PKG_VERSION")))
        .body(body.map_or_else(Body::empty, |body| body.to_string().into_bytes().into()))
        .map_err(|error| config_error(format!("a request is invalid: {error}")))
}

/// A guard for a request that has no reply yet. Dropping it after `DEAD_CONNECTION_THRESHOLD` replaces all connections,
/// unless an overdue request has succeeded meanwhile. If the network has dropped one connection, each idle connection
/// would otherwise cost a request its whole time limit.
struct PendingRequest<'a> {
    connection: &'a Connection,
    since: Instant,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if self.since.elapsed() >= DEAD_CONNECTION_THRESHOLD && *lock(&self.connection.answered_late) < Some(self.since)
        {
            self.connection.clients.reconnect();
        }
    }
}
