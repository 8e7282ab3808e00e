//! [`Endpoint`]: records the server for error messages, because the SDK's errors omit it. The SDK chooses that server
//! from the address, the environment and the AWS files.

use std::{
    error::Error,
    sync::{Arc, OnceLock},
};

use aws_sdk_dynamodb::config::{
    ConfigBag, Intercept, RuntimeComponents, interceptors::BeforeTransmitInterceptorContextRef,
};
use url::Url;

/// Learns the endpoint from the first request of a client.
#[derive(Clone, Debug, Default)]
pub(super) struct Endpoint(Arc<OnceLock<String>>);

impl Endpoint {
    /// Returns the scheme, host and port, and no user or password.
    pub(super) fn get(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}

impl Intercept for Endpoint {
    fn name(&self) -> &'static str {
        "Endpoint"
    }

    fn read_before_transmit(
        &self,
        context: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        if self.0.get().is_none()
            && let Ok(url) = Url::parse(context.request().uri())
        {
            _ = self.0.set(url.origin().ascii_serialization());
        }
        Ok(())
    }
}
