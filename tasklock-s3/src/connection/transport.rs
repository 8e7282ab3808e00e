//! Sends the requests of `object_store`, and keeps what that crate drops: the store's time, and the code of an error.

use std::{
    fmt, mem,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use http::{
    HeaderMap, Method, StatusCode,
    header::{CONTENT_LENGTH, DATE, SERVER},
};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper_util::{
    client::legacy::{self, Client, connect::capture_connection},
    rt::{TokioExecutor, TokioTimer},
};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
    },
};
use tasklock_connect::{Tls, tls_failure};
use tasklock_core::{
    __private::{lock, when_overdue},
    backend::BackendError,
};
use tasklock_record::StoreTime;
use tokio::time::Instant;

use super::dial::Dialer;
use crate::{
    error::{Failure, Refusal, causes},
    layout::MAX_RECORD_SIZE,
};

/// How long the pool keeps an idle connection. The client must close it before the server does, because a write that
/// races with the server's close has an unknown outcome.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// If a request is dropped or becomes overdue after waiting this long, all open connections may be dead.
const DEAD_CONNECTION_THRESHOLD: Duration = Duration::from_secs(1);
/// How long after a reply its connection is assumed to be alive. A request within this time probably reuses that
/// connection.
const RECENT_USE_WINDOW: Duration = Duration::from_millis(100);

type Pool = Client<Dialer, HttpRequestBody>;

/// A pool of connections with HTTP/1.1. It follows no redirect.
#[derive(Clone)]
pub(crate) struct Transport {
    dialer: Dialer,
    shared: Arc<Mutex<Shared>>,
    /// The header `Server` of the first reply.
    server: Arc<OnceLock<Option<String>>>,
}

#[derive(Default)]
struct Shared {
    pool: Option<Pool>,
    /// When the last overdue request got its reply.
    answered_late: Option<Instant>,
    last_reply: Option<Instant>,
}

/// A guard for a request that has no reply yet. Dropping it after `DEAD_CONNECTION_THRESHOLD` closes the idle
/// connections, unless an overdue request got its reply meanwhile. If the network has dropped the request's connection,
/// the idle connections are dead, too.
struct PendingRequest<'a> {
    transport: &'a Transport,
    since: Instant,
}

impl Transport {
    pub(super) fn new(tls: Tls) -> Self {
        Transport { dialer: Dialer::new(tls), shared: Arc::default(), server: Arc::default() }
    }

    pub(super) fn server(&self) -> Option<&str> {
        self.server.get()?.as_deref()
    }

    pub(super) fn close_idle(&self) {
        self.shared().pool = None;
    }

    /// Whether the next request may get a connection that has been idle.
    pub(super) fn was_idle(&self) -> bool {
        self.shared().last_reply.is_some_and(|reply| (RECENT_USE_WINDOW..=IDLE_TIMEOUT).contains(&reply.elapsed()))
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        lock(&self.shared)
    }

    fn pool(&self) -> Pool {
        let new = || {
            let mut pool = Client::builder(TokioExecutor::new());
            pool.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT).build(self.dialer.clone())
        };
        self.shared().pool.get_or_insert_with(new).clone()
    }

    pub(super) async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, Failure> {
        let is_write = request.method() == Method::PUT;
        let connection = capture_connection(&mut request);
        let mut unanswered = Some(PendingRequest { transport: self, since: Instant::now() });
        let pool = self.pool();
        let reply = when_overdue(pool.request(request), || drop(unanswered.take())).await;
        // If an open connection has failed, close the idle ones. The network may have dropped all of them, and each
        // would fail only at its next use.
        if reply.as_ref().is_err_and(|error| !error.is_connect()) {
            self.close_idle();
        }
        let (mut head, body) = reply.map_err(|error| classify_client_error(&error))?.into_parts();
        // An overdue request got its reply, so the server is only slow. Restore the old pool, because a new connection
        // would be slow to open.
        if unanswered.is_none() {
            let mut shared = self.shared();
            shared.pool = Some(pool);
            shared.answered_late = Some(Instant::now());
        }
        self.shared().last_reply = Some(Instant::now());
        mem::forget(unanswered);
        // MinIO closes the connection after a refused write, and does not announce it.
        if is_write && !head.status.is_success() {
            connection.connection_metadata().iter().for_each(|connection| connection.poison());
        }
        let body = match Limited::new(body, MAX_RECORD_SIZE).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() && !is_write => {
                let problem = format!(
                    "a reply from S3 exceeds {} MiB: move other files out of the locks' folder",
                    MAX_RECORD_SIZE >> 20
                );
                return Err(Failure::Explained(BackendError::fatal(problem)));
            }
            Err(error) => return Err(Failure::Broken(error.to_string())),
        };
        let time = date(&head.headers);
        // Another status may come from a proxy, which has its own name.
        if head.status.is_success() || head.status == StatusCode::NOT_FOUND {
            self.server.get_or_init(|| Some(head.headers.get(SERVER)?.to_str().ok()?.to_owned()));
        }
        if !head.status.is_success() {
            let region = head.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
            return Err(Failure::Refused(Box::new(Refusal::new(head.status, &body, region, time))));
        }
        if let Some(time) = time {
            head.extensions.insert(time);
        }
        // `object_store` refuses a reply in chunks, as proxies send it.
        head.headers.insert(CONTENT_LENGTH, body.len().into());
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if self.since.elapsed() >= DEAD_CONNECTION_THRESHOLD && self.transport.shared().answered_late < Some(self.since)
        {
            self.transport.close_idle();
        }
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

fn classify_client_error(error: &legacy::Error) -> Failure {
    if let Some(own) = Failure::find_in_sources(error) {
        return own;
    }
    let why = causes(error).last().map(ToString::to_string).unwrap_or_default();
    if error.is_connect() {
        tls_failure(error).map_or(Failure::Unreachable(why), |cause| Failure::Tls(cause.to_string()))
    } else {
        Failure::Broken(why)
    }
}

fn date(headers: &HeaderMap) -> Option<StoreTime> {
    let date = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    Some(StoreTime::new(date.duration_since(UNIX_EPOCH).ok()?, Duration::from_secs(1)))
}
