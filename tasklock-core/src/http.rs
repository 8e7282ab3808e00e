//! [`LockError`] as an HTTP response, for axum.

use axum_core::response::{IntoResponse, Response};
use http::{StatusCode, header::RETRY_AFTER};

use crate::error::LockError;

/// A handler can return a [`LockError`]. The client receives one of these responses:
///
/// | status | cause | `Retry-After` |
/// |---|---|---|
/// | 409 Conflict | another holder has the lock, and the call did not wait | yes |
/// | 503 Service Unavailable | the wait timed out or ended a deadlock, the lock was lost, the store does not answer, or the locker is shut down | yes |
/// | 400 Bad Request | the key is invalid | no |
/// | 404 Not Found | the pool has no such member | no |
/// | 500 Internal Server Error | wrong code or settings; the log has the error | no |
///
/// `Retry-After` is one second, because most locks are released long before their leases would expire. The body contains neither
/// the key nor the holder.
impl IntoResponse for LockError {
    fn into_response(self) -> Response {
        let (status, text) = match &self {
            LockError::Held { .. } => (StatusCode::CONFLICT, "locked"),
            LockError::InvalidKey(_) => return (StatusCode::BAD_REQUEST, "not a name for a lock").into_response(),
            LockError::NoMember { .. } => return (StatusCode::NOT_FOUND, "not a member of the pool").into_response(),
            LockError::ShutDown => (StatusCode::SERVICE_UNAVAILABLE, "shutting down"),
            LockError::Timeout { .. } | LockError::Deadlock { .. } => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
            error if error.is_retryable() => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            error => {
                tracing::error!(target: "tasklock", "{error}");
                return (StatusCode::INTERNAL_SERVER_ERROR, "internal error").into_response();
            }
        };
        (status, [(RETRY_AFTER, "1")], text).into_response()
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
        let response = error.into_response();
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
        assert_eq!(answer(deadlock), (503, Some("1".to_owned())));
        assert_eq!(answer(LockError::ShutDown), (503, Some("1".to_owned())));
        assert_eq!(answer(crate::key::name::InvalidKey::Empty.into()), (400, None));
        assert_eq!(answer(LockError::NoMember { pool: key.clone(), member: "x".into() }), (404, None));
        assert_eq!(answer(BackendError::fatal("wrong password").into()), (500, None));
        assert_eq!(answer(LockError::WouldDeadlock { key }), (500, None));
    }
}
