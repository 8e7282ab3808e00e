//! Converts a [`LockError`] into an HTTP or gRPC response.

use std::sync::Arc;

use bytes::Bytes;
use http::{
    HeaderMap, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use http_body::Frame;

use super::body::{BoxError, LockBody};
use crate::{
    error::lock_error::LockError,
    http::{grpc_response, response, status_and_text},
};

/// The function of [`LockLayer::on_error`](super::LockLayer::on_error).
pub(super) type OnError = Arc<dyn Fn(LockError) -> Response<LockBody> + Send + Sync>;

/// Turns errors into responses, in the protocol of one request.
#[derive(Clone)]
pub(super) struct Errors {
    protocol: Protocol,
    on_error: Option<OnError>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Protocol {
    Http,
    Grpc,
}

impl Errors {
    pub(super) fn new(request_headers: &HeaderMap, on_error: Option<OnError>) -> Self {
        Errors { protocol: Protocol::of(request_headers), on_error }
    }

    pub(super) fn response(&self, error: LockError) -> Response<LockBody> {
        if let Some(on_error) = &self.on_error {
            return on_error(error);
        }
        let (status, text) = status_and_text(&error);
        self.protocol.response(status, text)
    }

    /// Returns the last item of a response that fails after its headers were sent. gRPC can still put a status in the
    /// trailers. In plain HTTP, only a body error shows the client that the response is incomplete.
    pub(super) fn end_of_stream(&self, error: LockError) -> Result<Frame<Bytes>, BoxError> {
        if self.protocol == Protocol::Http {
            return Err(error.into());
        }
        let (head, _) = self.response(error.clone()).into_parts();
        let mut trailers = head.headers;
        // Some clients treat trailers without a status as a success.
        let reports_failure = trailers.get("grpc-status").is_some_and(|code| code != "0");
        if !reports_failure {
            return Err(error.into());
        }
        trailers.remove(CONTENT_TYPE);
        trailers.remove(CONTENT_LENGTH);
        Ok(Frame::trailers(trailers))
    }
}

/// Returns the response to a request that is rejected before it tries to acquire its lock.
pub(super) fn rejection(request_headers: &HeaderMap, status: StatusCode, text: &'static str) -> Response<LockBody> {
    Protocol::of(request_headers).response(status, text)
}

impl Protocol {
    fn response(self, status: StatusCode, text: &'static str) -> Response<LockBody> {
        match self {
            Protocol::Http => response(status, text).map(LockBody::new),
            Protocol::Grpc => grpc_response(status, text).map(LockBody::new),
        }
    }

    /// Detects the protocol from the content type. gRPC-Web counts as HTTP, because it has no HTTP trailers.
    fn of(request_headers: &HeaderMap) -> Self {
        let content_type = request_headers.get(CONTENT_TYPE);
        match content_type.and_then(|value| value.as_bytes().strip_prefix(b"application/grpc")) {
            Some([] | [b'+' | b';', ..]) => Protocol::Grpc,
            _ => Protocol::Http,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn protocol(content_type: &str) -> Protocol {
        Protocol::of(&HeaderMap::from_iter([(CONTENT_TYPE, content_type.parse().unwrap())]))
    }

    #[test]
    fn the_content_type_selects_the_protocol() {
        assert_eq!(protocol("application/grpc"), Protocol::Grpc);
        assert_eq!(protocol("application/grpc+proto"), Protocol::Grpc);
        assert_eq!(protocol("application/grpc-web+proto"), Protocol::Http);
        assert_eq!(protocol("application/json"), Protocol::Http);
        assert_eq!(Protocol::of(&HeaderMap::new()), Protocol::Http);
    }
}
