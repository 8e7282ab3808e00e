//! [`LockService`]: runs each request of an inner service under its lock.

use std::{
    fmt,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http::{Method, Request, Response, request::Parts};
use http_body::Body;
use tower_service::Service;

use super::{
    body::{BoxError, LockBody},
    errors::{Errors, OnError},
    request_lock::{OnDisconnect, RequestLock},
    streaming,
};
use crate::{
    kinds::keyed::KeyLock,
    locker::{lease::Lease, locker::Locker},
    policy::options::Options,
    runtime::cutting::Cuttable,
};

/// The result of selecting a lock from the head of a request.
pub(super) enum Selection {
    Locked(KeyLock),
    Unlocked,
    /// An extractor has failed with this response.
    #[cfg(feature = "axum")]
    Rejected(Response<LockBody>),
}

/// The user's function that selects the key of a request. It is asynchronous because axum's extractors are.
pub(super) type Select = Arc<dyn for<'a> Fn(&'a Locker, &'a mut Parts) -> BoxFuture<'a, Selection> + Send + Sync>;

/// When the lock of a request is released.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HoldUntil {
    HandlerReturns,
    ResponseEnds,
}

/// All that a layer passes to its services.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) locker: Locker,
    pub(super) select: Select,
    pub(super) options: Options,
    pub(super) hold_until: HoldUntil,
    pub(super) on_disconnect: OnDisconnect,
    pub(super) on_error: Option<OnError>,
}

/// A service that runs each request of the inner service `S` under a lock. Made by [`LockLayer`](super::LockLayer).
///
/// # Readiness
///
/// This service is always ready. Each request first acquires its lock, then waits until its own clone of `S` is ready,
/// and calls that clone. So requests that wait for one key use none of the capacity of `S`, and cannot starve other
/// keys. An error of the inner `poll_ready` is the result of the request.
///
/// A concurrency limit *inside* the layer counts only running handlers, but a request holds its lock while it waits for
/// capacity. If the running handlers need that key too, they block each other until `wait` or `max_hold` runs out.
///
/// A limit *outside* the layer also counts waiting requests, so the waiters for one key can exhaust it until they time
/// out. A detached handler stops counting once its client has gone.
///
/// For load shedding, put tower's `LoadShed` directly around the limit. Each request calls its own clone of the inner
/// service, which must implement `Clone`, as axum's and tonic's services do.
#[derive(Clone, Debug)]
pub struct LockService<S> {
    inner: S,
    settings: Arc<Settings>,
}

impl<S> LockService<S> {
    pub(super) fn new(inner: S, settings: Arc<Settings>) -> Self {
        LockService { inner, settings }
    }

    /// Prepares the call for one request, with its own clone of the inner service.
    pub(super) fn prepare<B, ResponseBody>(&self) -> RequestCall<B, S::Error>
    where
        S: Service<Request<B>, Response = Response<ResponseBody>, Future: Send, Error: Send> + Clone + Send + 'static,
        B: Send + 'static,
        ResponseBody: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let mut inner = self.inner.clone();
        let handler = move |request| {
            async move {
                poll_fn(|cx| inner.poll_ready(cx)).await?;
                let response = inner.call(request).await?;
                Ok(response.map(LockBody::new))
            }
            .boxed()
        };
        RequestCall { settings: self.settings.clone(), handler: Box::new(handler) }
    }
}

impl<S, B, ResponseBody> Service<Request<B>> for LockService<S>
where
    S: Service<Request<B>, Response = Response<ResponseBody>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
    B: Send + 'static,
    ResponseBody: Body<Data = Bytes> + Send + 'static,
    ResponseBody::Error: Into<BoxError>,
{
    type Response = Response<LockBody>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<LockBody>, S::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let call = self.prepare();
        let (mut head, body) = request.into_parts();
        async move {
            let selection = call.select(&mut head).await;
            call.serve(selection, Request::from_parts(head, body)).await
        }
        .boxed()
    }
}

/// Calls the inner service. Boxed, because each future around the handler would hold another copy of it.
type Handler<B, E> = Box<dyn FnOnce(Request<B>) -> BoxFuture<'static, Result<Response<LockBody>, E>> + Send>;

/// What the service needs for one request.
pub(super) struct RequestCall<B, E> {
    settings: Arc<Settings>,
    handler: Handler<B, E>,
}

impl<B: Send + 'static, E: Send + 'static> RequestCall<B, E> {
    pub(super) fn select<'a>(&'a self, head: &'a mut Parts) -> BoxFuture<'a, Selection> {
        (self.settings.select)(&self.settings.locker, head)
    }

    pub(super) async fn serve(self, selection: Selection, mut request: Request<B>) -> Result<Response<LockBody>, E> {
        let RequestCall { settings, handler } = self;
        let lock = match selection {
            Selection::Locked(lock) => settings.apply_to(lock),
            Selection::Unlocked => {
                settings.locker.driver().reporter().unlocked_request(&request);
                return Cuttable::new(handler(request)).await;
            }
            #[cfg(feature = "axum")]
            Selection::Rejected(response) => return Ok(response),
        };

        let errors = Errors::new(request.headers(), settings.on_error.clone());
        // A response to HEAD ends with its headers, whatever body the handler has returned.
        let holds_stream = settings.hold_until == HoldUntil::ResponseEnds && request.method() != Method::HEAD;
        let version = request.version();
        let handler_with_lease = move |lease: Lease| {
            request.extensions_mut().insert(lease);
            handler(request)
        };
        let outcome = if holds_stream {
            streaming::respond(lock, errors.clone(), version, handler_with_lease).await
        } else {
            lock.synchronized(handler_with_lease).await
        };
        outcome.unwrap_or_else(|error| Ok(errors.response(error)))
    }
}

impl Settings {
    fn apply_to(&self, lock: KeyLock) -> RequestLock {
        let lock = lock.set(|options| options.clone_from(&self.options));
        RequestLock { lock, on_disconnect: self.on_disconnect }
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("locker", &self.locker)
            .field("options", &self.options)
            .field("hold_until", &self.hold_until)
            .field("on_disconnect", &self.on_disconnect)
            .finish_non_exhaustive()
    }
}
