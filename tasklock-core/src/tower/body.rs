//! [`LockBody`]: one type for the bodies of all responses of the layer.

use std::{
    error::Error,
    fmt,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, combinators::UnsyncBoxBody};

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// The body of a response of a [`LockService`](super::LockService). It has the data, the trailers and the size of the
/// inner service's body, or those of an error response. The default body is empty. A
/// [`BufferedLockService`](super::BufferedLockService) also passes the body of a request in this type.
///
/// Its error is that of the inner body, or a [`LockError`](crate::LockError) if the lock was lost during the response.
#[derive(Default)]
pub struct LockBody(UnsyncBoxBody<Bytes, BoxError>);

impl LockBody {
    pub(super) fn new(body: impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> Self {
        LockBody(body.map_err(Into::into).boxed_unsync())
    }
}

impl Body for LockBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.0).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl fmt::Debug for LockBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockBody").field("size_hint", &self.size_hint()).finish_non_exhaustive()
    }
}
