//! Builds the client of `object_store`.

mod dial;
pub(crate) mod keys;
mod transport;

use std::sync::{Arc, atomic::AtomicBool};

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
    error::{Action, Failure, Subject},
    layout::Folder,
};

/// A client of one folder in one bucket.
pub(crate) struct Connection {
    pub(crate) objects: AmazonS3,
    /// The objects of the endpoint, if it is the host of one bucket.
    pub(crate) objects_of_host: AmazonS3,
    pub(crate) bucket: String,
    pub(crate) folder: Folder,
    pub(crate) subject: Subject,
    /// Whether a condition needs the `ETag` in another form than the server sends it.
    pub(crate) flips_quotes: AtomicBool,
    /// The address has `queue=off`, as for a service that limits the writes to one object.
    pub(crate) expects_throttling: bool,
    transport: Transport,
    bucket_url: String,
    region: String,
}

impl Connection {
    /// Sends no request yet.
    pub(crate) fn new(settings: Settings) -> StepResult<Self> {
        let Settings { bucket, folder, region, endpoint, bucket_url, encryption, tls, keys, tls_for_keys, .. } =
            settings;
        let expects_throttling = settings.expects_throttling;
        let subject = Subject {
            place: format!("s3://{bucket}/{}", folder.start_of("")),
            host: endpoint[Position::BeforeHost..Position::AfterPort].to_owned(),
            keys: keys.name(),
            renews_keys: !matches!(keys, KeySource::Login(_) | KeySource::Environment(_)),
        };
        let invalid = |error: object_store::Error| BackendError::fatal(error.to_string());
        // `from_env` would obey variables that switch conditional writes off.
        let builder = AmazonS3Builder::new().with_bucket_name(&bucket).with_region(&region);
        let (transport, for_keys) = (Transport::new(tls), Transport::new(tls_for_keys));
        let keys = Keys::new(keys, builder.clone().with_http_connector(for_keys.clone()), for_keys, &region)?;
        let mut builder = builder
            // The client then takes its endpoint as the address of the bucket.
            .with_virtual_hosted_style_request(true)
            .with_credentials(Arc::new(keys))
            .with_http_connector(transport.clone())
            // A repeated write would be in conflict with its own first attempt.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        for (name, value) in encryption {
            builder = builder.with_config(name.parse().map_err(invalid)?, value);
        }
        let at = |url: &str| builder.clone().with_endpoint(url.trim_end_matches('/')).build().map_err(invalid);
        let (objects, objects_of_host, flips_quotes) =
            (at(&bucket_url)?, at(endpoint.as_str())?, AtomicBool::new(false));
        Ok(Connection {
            objects,
            objects_of_host,
            bucket,
            folder,
            subject,
            flips_quotes,
            expects_throttling,
            transport,
            bucket_url,
            region,
        })
    }

    pub(crate) async fn load_keys(&self) -> StepResult<()> {
        let loaded = self.objects.credentials().get_credential().await;
        loaded.map(drop).map_err(|error| self.subject.explain(Action::Read, Failure::of(&error)))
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
