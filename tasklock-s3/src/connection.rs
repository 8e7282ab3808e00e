//! Builds the client of `object_store`.

mod dial;
mod keys;
mod transport;

use std::sync::Arc;

use object_store::{
    RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer},
    client::{HttpRequestBody, HttpService as _},
};
use tasklock_core::backend::{BackendError, StepResult};
use url::Position;

use self::{keys::Keys, transport::Transport};
use crate::{
    config::{Settings, keys::KeySource},
    error::{Failure, Subject},
    layout::Folder,
};

/// A client of one folder in one bucket.
pub(crate) struct Connection {
    pub(crate) objects: AmazonS3,
    pub(crate) folder: Folder,
    pub(crate) subject: Subject,
    transport: Transport,
    bucket_url: String,
    region: String,
}

impl Connection {
    /// Sends no request yet.
    pub(crate) fn new(settings: Settings) -> StepResult<Self> {
        let Settings { bucket, folder, region, endpoint, tls, keys, tls_for_keys } = settings;
        let subject = Subject {
            place: format!("s3://{bucket}/{}", folder.start_of("")),
            host: endpoint[Position::BeforeHost..Position::AfterPort].to_owned(),
            keys: keys.name(),
            renews_keys: matches!(keys, KeySource::Role { .. }),
        };
        // `from_env` would obey variables that switch conditional writes off.
        let builder = AmazonS3Builder::new().with_bucket_name(&bucket).with_region(&region);
        let for_keys = builder.clone().with_http_connector(Transport::new(tls_for_keys));
        let transport = Transport::new(tls);
        let objects = builder
            .with_endpoint(endpoint.as_str())
            .with_credentials(Arc::new(Keys::new(keys, for_keys)?))
            .with_http_connector(transport.clone())
            // A repeated write would be in conflict with its own first attempt.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .build()
            .map_err(|error| BackendError::fatal(error.to_string()))?;
        let bucket_url = format!("{}/{bucket}", endpoint.as_str().trim_end_matches('/'));
        Ok(Connection { objects, folder, subject, transport, bucket_url, region })
    }

    /// Returns a setting of the bucket as XML, such as `lifecycle`. `object_store` has no such requests.
    pub(crate) async fn setting(&self, name: &str) -> Result<Vec<u8>, Failure> {
        let keys = self.objects.credentials().get_credential().await.map_err(|error| Failure::of(&error))?;
        let request = http::Request::get(format!("{}?{name}", self.bucket_url)).body(HttpRequestBody::empty());
        let mut request = request.map_err(|error| Failure::of(&error))?;
        let signed = AwsAuthorizer::new(&keys, "s3", &self.region).try_authorize(&mut request, None);
        signed.map_err(|error| Failure::of(&error))?;
        let body = async { self.transport.call(request).await?.into_body().bytes().await };
        body.await.map(Vec::from).map_err(|error| Failure::of(&error))
    }

    pub(crate) fn close(&self) {
        self.transport.close_idle();
    }
}
