//! [`BufferedLockLayer`]: reads the body of a request before it locks, so that a slow client holds no lock.
//!
//! Buffering also lets the server notice that a waiting client has disconnected. Over HTTP/1, the server sees the end
//! of a connection only after it has read all earlier bytes.

use std::{
    error::Error,
    future::ready,
    iter::successors,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http::{HeaderMap, Request, Response, StatusCode, header::CONTENT_LENGTH};
use http_body::Body;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use tower_layer::Layer;
use tower_service::Service;

use super::{
    body::{BoxError, LockBody},
    errors::rejection,
    layer::LockLayer,
    service::{LockService, Selection},
};

const TOO_LARGE: (StatusCode, &str) = (StatusCode::PAYLOAD_TOO_LARGE, "the body of the request is too large");
const UNREADABLE: (StatusCode, &str) = (StatusCode::BAD_REQUEST, "the body of the request cannot be read");

impl LockLayer {
    /// Reads the whole body of a request, up to `limit` bytes, before it waits for the lock. A slow client then holds
    /// no lock, and a client that disconnects while it waits cancels its request. Call this method last, because it
    /// returns another type of layer.
    ///
    /// | body | HTTP | gRPC |
    /// |---|---|---|
    /// | larger than `limit` | 413 | `RESOURCE_EXHAUSTED` |
    /// | unreadable, as after a disconnect | 400 | `INVALID_ARGUMENT` |
    /// | shorter than `content-length` (checked only if [`Body::size_hint`] reports exactly that length) | 400 | `INVALID_ARGUMENT` |
    ///
    /// These requests take no lock, and do not reach [`on_error`](LockLayer::on_error). A request without a key is
    /// neither buffered nor limited. An upload has no time limit, so put a timeout outside this layer. Each waiting
    /// request keeps its body in memory.
    ///
    /// The inner service receives the same data and trailers, but in another type of body. So in axum, add this layer
    /// with a `route_layer` of its own. In a `ServiceBuilder`, a `from_fn` middleware can wrap this layer, but does not
    /// compile inside it. axum's extractors still have their own `DefaultBodyLimit` of 2 MB.
    ///
    /// Two limits come from HTTP/1. A client that is still sending an oversized body may see a closed connection
    /// instead of 413. And the server misses the disconnect of a client that has sent further bytes after its request,
    /// so that handler still runs.
    ///
    /// Without this option, `max_hold` counts the upload, and the server may miss that a waiting client has left. Over
    /// HTTP/2, the unread body of a waiting request fills the window of its connection. Behind a proxy, that stalls the
    /// holder's upload and the requests for other keys. And if an HTTP/2 client resets its stream, hyper may report a
    /// normal end of the body, so a detached handler can receive half an upload.
    pub fn buffer_request(self, limit: usize) -> BufferedLockLayer {
        BufferedLockLayer { locking: self, limit }
    }
}

/// A [`LockLayer`] that first reads the whole body of the request. Made by [`LockLayer::buffer_request`].
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until the layer wraps a service"]
pub struct BufferedLockLayer {
    locking: LockLayer,
    limit: usize,
}

impl<S> Layer<S> for BufferedLockLayer {
    type Service = BufferedLockService<S>;

    fn layer(&self, inner: S) -> BufferedLockService<S> {
        BufferedLockService { locking: self.locking.layer(inner), limit: self.limit }
    }
}

/// A [`LockService`] that first reads the whole body of the request. The inner service `S` receives that body as a
/// [`LockBody`].
#[derive(Clone, Debug)]
pub struct BufferedLockService<S> {
    locking: LockService<S>,
    limit: usize,
}

impl<S, B, ResponseBody> Service<Request<B>> for BufferedLockService<S>
where
    S: Service<Request<LockBody>, Response = Response<ResponseBody>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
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
        let call = self.locking.prepare();
        let limit = self.limit;
        let (mut head, body) = request.map(LockBody::new).into_parts();
        async move {
            let selection = call.select(&mut head).await;
            let body = if matches!(selection, Selection::Locked(_)) {
                read(body, &head.headers, limit).await
            } else {
                Ok(body)
            };
            match body {
                Ok(body) => call.serve(selection, Request::from_parts(head, body)).await,
                Err((status, text)) => Ok(rejection(&head.headers, status, text)),
            }
        }
        .boxed()
    }
}

/// Buffers `body`, and returns a copy with the same data and trailers, and an exact size. The error is the status and
/// text for the client.
async fn read(body: LockBody, headers: &HeaderMap, limit: usize) -> Result<LockBody, (StatusCode, &'static str)> {
    // If the declared size exceeds the limit, reject the request before the client uploads its body.
    if body.size_hint().lower() > limit as u64 {
        return Err(TOO_LARGE);
    }
    // An outer layer that decodes the body may leave the old header or the old hint, so a size counts only if both
    // agree.
    let in_header = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let announced = body.size_hint().exact().filter(|size| in_header == Some(*size));
    let mut body = Limited::new(body, limit);
    let mut data = Vec::new();
    let mut trailers: Option<HeaderMap> = None;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| if exceeds_a_limit(&*error) { TOO_LARGE } else { UNREADABLE })?;
        match frame.into_data() {
            // Copied, because a small frame keeps the server's whole read buffer alive.
            Ok(bytes) => data.extend_from_slice(&bytes),
            Err(frame) => trailers.get_or_insert_default().extend(frame.into_trailers().unwrap_or_default()),
        }
    }
    // Check for a truncated body: over HTTP/2, hyper reports some resets by the client as a normal end.
    if announced.is_some_and(|announced| (data.len() as u64) < announced) {
        return Err(UNREADABLE);
    }
    data.shrink_to_fit();
    let data = Full::new(Bytes::from(data));
    Ok(match trailers {
        Some(trailers) => LockBody::new(data.with_trailers(ready(Some(Ok(trailers))))),
        None => LockBody::new(data),
    })
}

/// Whether a size limit caused `error`. Searches its sources too, because the error of an outer layer's limit arrives
/// wrapped.
fn exceeds_a_limit(error: &(dyn Error + 'static)) -> bool {
    successors(Some(error), |error| (*error).source()).any(|error| error.is::<LengthLimitError>())
}
