//! Reads a profile in `~/.aws`: fixed keys, a program, a role or single sign-on.

use std::time::SystemTime;

use aws_config::{
    Region,
    meta::region::ProvideRegion as _,
    profile::{ProfileFileCredentialsProvider, ProfileFileRegionProvider},
    provider_config::ProviderConfig,
};
use aws_credential_types::provider::ProvideCredentials as _;
use aws_smithy_http_client::{
    Connector,
    proxy::ProxyConfig,
    tls::{Provider, rustls_provider::CryptoMode},
};
use object_store::aws::AwsCredential;
use tasklock_core::backend::BackendError;

use crate::error::{Failure, causes, printable};

pub(crate) async fn region(name: &str) -> Option<String> {
    let provider = ProfileFileRegionProvider::builder().profile_name(name).build();
    provider.region().await.map(|region| region.to_string())
}

/// Returns the keys and their expiry. Reads the files anew, because other programs renew the keys in them.
pub(super) async fn keys(name: &str, region: &str) -> Result<(AwsCredential, Option<SystemTime>), Failure> {
    let http = aws_smithy_http_client::Builder::new().build_with_connector_fn(|_, _| {
        let connector = Connector::builder().proxy_config(ProxyConfig::from_env());
        connector.tls_provider(Provider::rustls(CryptoMode::Ring)).build()
    });
    let config =
        ProviderConfig::without_region().with_region(Some(Region::new(region.to_owned()))).with_http_client(http);
    let provider = ProfileFileCredentialsProvider::builder().configure(&config).profile_name(name).build();
    let keys = provider.provide_credentials().await.map_err(|error| {
        let why: Vec<_> = causes(&error).map(ToString::to_string).collect();
        Failure::Explained(BackendError::fatal(printable(&format!("`{name}`: {}", why.join(": ")))))
    })?;
    let (key_id, secret_key) = (keys.access_key_id().to_owned(), keys.secret_access_key().to_owned());
    Ok((AwsCredential { key_id, secret_key, token: keys.session_token().map(str::to_owned) }, keys.expiry()))
}
