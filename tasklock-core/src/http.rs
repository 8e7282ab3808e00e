//! [`LockError`] as an HTTP or gRPC response, for the features `axum` and `tower`.

use http::{
    HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER},
};

use crate::error::lock_error::LockError;

/// A handler can return a [`LockError`]. The client receives one of these responses:
///
/// | status | cause | `Retry-After` |
/// |---|---|---|
/// | 409 Conflict | another holder has the lock, and the call did not wait | yes |
/// | 503 Service Unavailable | the wait timed out, the store does not answer, or the locker is shut down | yes |
/// | 400 Bad Request | the key or the ticket is invalid | no |
/// | 404 Not Found | the pool has no such member | no |
/// | 410 Gone | the ticket has ended | no |
/// | 500 Internal Server Error | a lost lock or a deadlock has ended the body halfway; a programming or configuration error | no |
///
/// `Retry-After` is one second, because most locks are released long before their leases would expire. The body
/// contains neither the key nor the holder.
#[cfg(feature = "axum")]
impl axum_core::response::IntoResponse for LockError {
    fn into_response(self) -> axum_core::response::Response {
        let (status, text) = status_and_text(&self);
        response(status, text).map(axum_core::body::Body::from)
    }
}

/// Returns the response for an HTTP client.
pub(crate) fn response(status: StatusCode, text: &str) -> Response<String> {
    let mut response = Response::new(text.to_owned());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    if matches!(status, StatusCode::CONFLICT | StatusCode::SERVICE_UNAVAILABLE) {
        headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

/// Returns the response for a gRPC client. It has its status in the headers and no body: gRPC calls this form
/// "Trailers-Only".
#[cfg(feature = "tower")]
pub(crate) fn grpc_response(status: StatusCode, text: &'static str) -> Response<String> {
    const INVALID_ARGUMENT: u16 = 3;
    const NOT_FOUND: u16 = 5;
    const RESOURCE_EXHAUSTED: u16 = 8;
    const ABORTED: u16 = 10;
    const INTERNAL: u16 = 13;
    const UNAVAILABLE: u16 = 14;

    let code = match status {
        StatusCode::BAD_REQUEST => INVALID_ARGUMENT,
        StatusCode::NOT_FOUND | StatusCode::GONE => NOT_FOUND,
        StatusCode::PAYLOAD_TOO_LARGE => RESOURCE_EXHAUSTED,
        StatusCode::CONFLICT => ABORTED,
        StatusCode::SERVICE_UNAVAILABLE => UNAVAILABLE,
        _ => INTERNAL,
    };
    let mut response = Response::new(String::new());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert("grpc-status", code.into());
    headers.insert("grpc-message", HeaderValue::from_static(text));
    response
}

/// Returns the status and the text that a client receives for `error`. Logs programming and configuration errors,
/// because the client sees no details that it could report.
pub(crate) fn status_and_text(error: &LockError) -> (StatusCode, &'static str) {
    match error {
        LockError::Held { .. } => (StatusCode::CONFLICT, "locked"),
        LockError::InvalidKey(_) => (StatusCode::BAD_REQUEST, "not a name for a lock"),
        LockError::InvalidTicket(_) => (StatusCode::BAD_REQUEST, "not a ticket"),
        LockError::TicketEnded { .. } => (StatusCode::GONE, "the ticket has ended"),
        LockError::NoMember { .. } => (StatusCode::NOT_FOUND, "not a member of the pool"),
        LockError::ShutDown => (StatusCode::SERVICE_UNAVAILABLE, "shutting down"),
        LockError::Timeout { .. } => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
        // The body has done a part of its work, and clients and proxies would repeat it after a 503.
        LockError::Lost { .. } | LockError::Deadlock { .. } => (StatusCode::INTERNAL_SERVER_ERROR, "interrupted"),
        error if error.is_retryable() => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        error => {
            tracing::error!(target: "tasklock", "{error}");
            (StatusCode::INTERNAL_SERVER_ERROR, "internal error")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use super::*;
    use crate::{
        backend::BackendError,
        inspect::{Holder, Owner},
        keys::Key,
    };

    fn answer(error: LockError) -> (u16, Option<String>) {
        let (status, text) = status_and_text(&error);
        let response = response(status, text);
        let retry = response.headers().get(RETRY_AFTER).map(|v| v.to_str().unwrap().to_owned());
        (response.status().as_u16(), retry)
    }

    #[test]
    fn statuses() {
        let key = Key::new("job").unwrap();
        let holder = Holder::new(Owner::named("x")).remaining(Some(Duration::from_secs(29)));
        let held = LockError::Held { key: key.clone(), holder: Some(Arc::new(holder)) };
        assert_eq!(answer(held), (409, Some("1".to_owned())));
        let timeout = LockError::Timeout { key: key.clone(), waited: Duration::ZERO, holder: None };
        assert_eq!(answer(timeout), (503, Some("1".to_owned())));
        assert_eq!(answer(BackendError::transient("out").into()), (503, Some("1".to_owned())));
        let deadlock = LockError::Deadlock { key: key.clone(), cycle: Arc::new([]) };
        assert_eq!(answer(deadlock), (500, None));
        let quarantine = BackendError::quarantine("a restart", Duration::from_secs(30), "wait");
        assert_eq!(answer(quarantine.into()), (503, Some("1".to_owned())));
        assert_eq!(answer(LockError::ShutDown), (503, Some("1".to_owned())));
        assert_eq!(answer(crate::model::key::name::InvalidKey::Empty.into()), (400, None));
        assert_eq!(answer(LockError::NoMember { pool: key.clone(), member: "x".into() }), (404, None));
        assert_eq!(answer("x".parse::<crate::Ticket>().unwrap_err().into()), (400, None));
        assert_eq!(answer(LockError::TicketEnded { key: key.clone() }), (410, None));
        assert_eq!(answer(BackendError::fatal("wrong password").into()), (500, None));
        assert_eq!(answer(LockError::WouldDeadlock { key }), (500, None));
    }
}
