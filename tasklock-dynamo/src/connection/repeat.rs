//! Retries requests that the core does not retry itself.

use std::{future::Future, time::Duration};

use aws_sdk_dynamodb::config::{
    interceptors::InterceptorContext,
    retry::{ClassifyRetry, RetryAction},
};
use tasklock_core::__private::Backoff;

const ATTEMPTS: u32 = 4;

/// Retries a request a few times, while its error is temporary.
pub(crate) async fn retry_if<T, E, F>(is_temporary: impl Fn(&E) -> bool, request: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
    for _ in 1..ATTEMPTS {
        match request().await {
            Err(error) if is_temporary(&error) => {}
            reply => return reply,
        }
        backoff.wait().await;
    }
    request().await
}

/// Keeps the SDK from retrying a request that may have taken effect. It still retries throttled ones, as configured.
#[derive(Debug)]
pub(crate) struct OnlyRejections;

impl ClassifyRetry for OnlyRejections {
    fn classify_retry(&self, context: &InterceptorContext) -> RetryAction {
        let is_rejected = context.response().is_some_and(|response| response.status().is_client_error());
        if is_rejected { RetryAction::NoActionIndicated } else { RetryAction::RetryForbidden }
    }

    fn name(&self) -> &'static str {
        "only rejections"
    }
}
