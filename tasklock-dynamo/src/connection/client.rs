//! Builds the client of the AWS SDK.

use std::{env, time::Duration};

use aws_config::BehaviorVersion;
use aws_sdk_dynamodb::{
    Client,
    config::{Builder, SharedHttpClient, retry::RetryConfig, timeout::TimeoutConfig},
};
use aws_smithy_http_client::{
    Connector,
    proxy::ProxyConfig,
    tls::{Provider, TlsContext, TrustStore, rustls_provider::CryptoMode},
};
use tasklock_core::{
    __private::connect::{authorities_as_pem, skipped_system_authorities, warn},
    LockError,
};

use super::{credentials::BackgroundCredentials, profile};
use crate::{config::Settings, error::invalid_option};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a client that does not repeat requests.
pub(crate) async fn build(settings: Settings) -> Result<Client, LockError> {
    let Settings { region, endpoint, call_timeout } = settings;
    let http = http_client(Some(authorities()));
    let loader = || {
        let loader = aws_config::defaults(BehaviorVersion::latest()).http_client(http.clone());
        match region.clone() {
            Some(region) => loader.region(region),
            None => loader,
        }
    };
    let (aws, token_file) = profile::load(loader).await?;
    if aws.region().is_none() {
        return Err(invalid_option("region", "", "no region is known: add `region=…`, or set AWS_REGION"));
    }
    let timeouts = TimeoutConfig::builder()
        .connect_timeout(CONNECT_TIMEOUT.min(call_timeout))
        .operation_attempt_timeout(call_timeout)
        .build();
    let mut config = Builder::from(&aws).retry_config(RetryConfig::disabled()).timeout_config(timeouts);
    if let Some(provider) = aws.credentials_provider() {
        config = config.credentials_provider(BackgroundCredentials::new(provider, token_file));
    }
    if let Some(endpoint) = endpoint {
        // Without TLS, a machine needs no certificate authorities.
        if endpoint.scheme() == "http" {
            config = config.http_client(http_client(None));
        }
        config = config.endpoint_url(endpoint);
    }
    Ok(Client::from_conf(config.build()))
}

/// The SDK ignores `AWS_CA_BUNDLE`. A process that works without the file must keep working, so the file only adds authorities.
fn authorities() -> TlsContext {
    let mut trusted = TrustStore::default();
    if let Some(pem) = skipped_system_authorities() {
        trusted = trusted.with_pem_certificate(pem);
    }
    match env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty()).map(|file| authorities_as_pem(file.as_ref())) {
        Some(Ok(pem)) => trusted = trusted.with_pem_certificate(pem),
        Some(Err(problem)) => warn(format_args!("AWS_CA_BUNDLE is ignored: {problem}")),
        None => {}
    }
    TlsContext::builder().with_trust_store(trusted).build().unwrap_or_default()
}

/// The default client of the SDK, which obeys `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, but with the crate `ring` for TLS.
fn http_client(tls: Option<TlsContext>) -> SharedHttpClient {
    aws_smithy_http_client::Builder::new().build_with_connector_fn(move |settings, components| {
        let mut connector = Connector::builder().proxy_config(ProxyConfig::from_env());
        connector.set_connector_settings(settings.cloned());
        connector.set_sleep_impl(components.and_then(|components| components.sleep_impl()));
        match tls.clone() {
            Some(tls) => connector.tls_provider(Provider::rustls(CryptoMode::Ring)).tls_context(tls).build(),
            None => connector.build_http(),
        }
    })
}
