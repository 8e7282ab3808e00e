//! [`LockLayer`] and its options.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{Response, request::Parts};
use http_body::Body;
use tower_layer::Layer;

use super::{
    body::{BoxError, LockBody},
    request_lock::OnDisconnect,
    service::{HoldUntil, LockService, Select, Selection, Settings},
};
use crate::{
    error::lock_error::LockError,
    locker::locker::Locker,
    model::key::name::IntoKey,
    policy::options::{Options, setters},
};

/// A tower layer that runs each request under the lock of its key.
///
/// The inner service is called only when the lock is held, and runs as the body of [`Locker::synchronized`]. So a lost
/// lock cancels the handler, and [`current`](crate::current) returns its [`Lease`](crate::Lease). The lease is also in
/// the request's extensions.
///
/// By default, the layer has the options of its locker, and releases the lock when the handler has returned.
/// [`LockService`] explains readiness and backpressure.
///
/// **End with [`buffer_request`](LockLayer::buffer_request)**, unless the client streams its request. Otherwise the
/// handler reads the request's body under the lock, and a slow client holds that lock for as long as it likes.
///
/// If a disconnect or an outer layer cancels a handler, its guards keep their locks for the `lock_delay`, too. That also
/// holds for a request without a key: see [`for_guards`](LockLayer::for_guards).
///
/// The key cannot come from the request's body. For such a key, and for read-write locks, semaphores and several keys,
/// use the macro on the handler. The lock covers neither spawned tasks nor the callback of a WebSocket upgrade.
///
/// In tonic, wrap a single service with `tonic::service::LayerExt`:
/// `add_service(layer.named_layer(DocumentsServer::new(documents)))`.
///
/// # Errors
///
/// A [`LockError`] becomes a response, unless you choose your own with [`on_error`](LockLayer::on_error). A request
/// with the content type `application/grpc` receives a gRPC status; gRPC-Web counts as HTTP. Errors of the inner
/// service pass through.
///
/// | cause | HTTP | gRPC |
/// |---|---|---|
/// | another holder has the lock, and `wait` is zero | 409 with `Retry-After` | `ABORTED` |
/// | a lost lock or a deadlock has ended the request halfway | 500 | `INTERNAL` |
/// | the wait timed out, the store does not answer, or the locker is shut down | 503 with `Retry-After` | `UNAVAILABLE` |
/// | the key is invalid | 400 | `INVALID_ARGUMENT` |
/// | wrong code or settings, such as an invalid option; the log has the error | 500 | `INTERNAL` |
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use std::time::Duration;
/// use tasklock::tower::LockLayer;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = tasklock::Locker::new(tasklock::MemoryLock::new())?;
/// // One write at a time. Reads take no lock.
/// let layer = LockLayer::new(lock, |request| {
///     let is_write = !request.method.is_safe();
///     is_write.then_some("catalogue")
/// })
/// .wait(Duration::from_secs(5))
/// .detach()
/// .max_hold(Duration::from_mins(1))
/// .buffer_request(1 << 20);
/// # drop(layer);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until the layer wraps a service"]
pub struct LockLayer {
    settings: Arc<Settings>,
}

impl LockLayer {
    /// Creates a layer that takes each key from the head of the request: its method, URI, headers and extensions. If
    /// `key` returns `None`, the request runs without a lock.
    ///
    /// In axum, `Extension<Lease>` rejects such a request with 500, while `Option<Extension<Lease>>` accepts it.
    pub fn new<K: IntoKey>(locker: Locker, key: impl Fn(&Parts) -> Option<K> + Send + Sync + 'static) -> Self {
        let select: Select = Arc::new(move |locker, head| ready(selection(locker, key(head))).boxed());
        Self::selecting(locker, select)
    }

    /// Creates a layer that locks nothing itself, and protects the guards that handlers take.
    ///
    /// If a client disconnects, the server drops its handler, whose commit may still be in flight. Under this layer, the
    /// handler's guards then keep their locks for their own `lock_delay`. The options of the layer have no effect.
    ///
    /// **Put timeouts outside this layer**, or it cannot see that they cancel the handler.
    pub fn for_guards(locker: Locker) -> Self {
        Self::new(locker, |_| None::<&str>)
    }

    /// Creates a layer that takes each key from an extractor of axum, such as `Path`, or from a tuple of extractors. If
    /// `key` returns `None`, the request runs without a lock. If the extractor fails, the client receives its
    /// rejection.
    ///
    /// This needs the feature `axum`. The extractor has no access to the router's state or to the request's body.
    ///
    /// axum's `route_layer` applies to all routes added before it, so each must fit the extractor. For routes with
    /// different path parameters, use `Path<T>` with a struct `T` that has only the shared field. Even a request with
    /// the wrong method waits for the lock before it receives 405.
    #[cfg(feature = "axum")]
    pub fn from_extractor<E, K>(locker: Locker, key: impl Fn(E) -> Option<K> + Send + Sync + 'static) -> Self
    where
        E: axum_core::extract::FromRequestParts<()> + 'static,
        K: IntoKey,
    {
        use axum_core::response::IntoResponse as _;

        let key = Arc::new(key);
        let select: Select = Arc::new(move |locker, head| {
            let key = key.clone();
            Box::pin(async move {
                match E::from_request_parts(head, &()).await {
                    Ok(extracted) => selection(locker, key(extracted)),
                    Err(rejection) => Selection::Rejected(rejection.into_response().map(LockBody::new)),
                }
            })
        });
        Self::selecting(locker, select)
    }

    /// Lets the handler finish under its lock if the client disconnects, or if an outer layer times out. The handler
    /// runs in a task of its own: see [`Locker::synchronized_detached`].
    ///
    /// A request that is still waiting for its lock is cancelled. A streamed response is cancelled too, because no
    /// client reads it.
    pub fn detach(mut self) -> Self {
        self.settings_mut().on_disconnect = OnDisconnect::Finish;
        self
    }

    /// Holds the lock until the body of the response has ended, has failed, or is dropped. Use it if a stream reads or
    /// writes the data that the lock protects.
    ///
    /// The stream then runs as a part of the `synchronized` body. If the lock is lost, the stream is dropped, and the
    /// response ends with an error, unless the layer has [`OnLost::Finish`](crate::OnLost::Finish). A client that reads
    /// slowly keeps the lock, so set [`max_hold`](LockLayer::max_hold).
    ///
    /// | event during the stream | effect |
    /// |---|---|
    /// | the stream ends or fails | The layer releases the lock, and then passes the end or the error to the client. |
    /// | the stream reaches its `Content-Length` over HTTP/1 | The layer drops the stream, releases the lock, and then passes the last bytes. |
    /// | the request is a HEAD, or the response has no body | The layer releases the lock before it responds. |
    /// | the client disconnects | The layer drops the stream, even with `detach()`, and releases the lock after the `lock_delay`. |
    /// | the lock is lost | The layer drops the stream. An HTTP client gets a read error, and a gRPC client gets `UNAVAILABLE`. |
    ///
    /// If a stream owns a transaction, set `detach()`, so that a lost lock drops the stream at once. Without
    /// `detach()`, the stream of a client that has stopped reading stays open until that client reads again or
    /// disconnects.
    ///
    /// A task that feeds the stream through a channel must stop when the channel closes.
    pub fn hold_until_response_ends(mut self) -> Self {
        self.settings_mut().hold_until = HoldUntil::ResponseEnds;
        self
    }

    /// Replaces the default responses for a [`LockError`]. The layer then no longer logs programming or configuration
    /// errors.
    ///
    /// If a gRPC stream loses its lock, the headers of this response become the trailers of that stream.
    ///
    /// `respond` must answer in the client's protocol. In axum, `error.into_response()` is the default response. In
    /// tonic, write `Status::unavailable("try again").into_http::<tonic::body::Body>()`. Do not send the error's
    /// message to clients, because it names the key and the holder.
    pub fn on_error<B>(mut self, respond: impl Fn(LockError) -> Response<B> + Send + Sync + 'static) -> Self
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        self.settings_mut().on_error = Some(Arc::new(move |error| respond(error).map(LockBody::new)));
        self
    }

    setters!();

    fn selecting(locker: Locker, select: Select) -> Self {
        let settings = Settings {
            options: Options::clone(locker.options()),
            locker,
            select,
            hold_until: HoldUntil::HandlerReturns,
            on_disconnect: OnDisconnect::Cancel,
            on_error: None,
        };
        LockLayer { settings: Arc::new(settings) }
    }

    fn set(mut self, set: impl FnOnce(&mut Options)) -> Self {
        set(&mut self.settings_mut().options);
        self
    }

    fn settings_mut(&mut self) -> &mut Settings {
        Arc::make_mut(&mut self.settings)
    }
}

impl<S> Layer<S> for LockLayer {
    type Service = LockService<S>;

    fn layer(&self, inner: S) -> LockService<S> {
        LockService::new(inner, self.settings.clone())
    }
}

fn selection(locker: &Locker, key: Option<impl IntoKey>) -> Selection {
    key.map_or(Selection::Unlocked, |key| Selection::Locked(locker.key(key)))
}
