//! Reads a profile in `~/.aws`: fixed keys, a program, a role or single sign-on.

use std::time::SystemTime;

use aws_config::{
    Region,
    meta::region::ProvideRegion as _,
    profile::{ProfileFileCredentialsProvider, ProfileFileRegionProvider},
    provider_config::ProviderConfig,
};
use aws_credential_types::provider::{ProvideCredentials as _, error::CredentialsError};
use aws_runtime::env_config::file::{EnvConfigFileKind as Kind, EnvConfigFiles};
use aws_smithy_http_client::{
    Connector,
    proxy::ProxyConfig,
    tls::{Provider, TlsContext, TrustStore, rustls_provider::CryptoMode},
};
use object_store::aws::AwsCredential;
use tasklock_core::{
    __private::connect::{
        aws::{Files, Texts, is_outage},
        skipped_system_authorities, tls_failure,
    },
    backend::{BackendError, StepResult},
};

use crate::error::{Failure, causes, printable};

pub(crate) async fn region(name: &str) -> StepResult<Option<String>> {
    let files = checked(name).map_err(|problem| BackendError::fatal(format!("no keys for S3: {problem}")))?;
    let provider = ProfileFileRegionProvider::builder().profile_files(for_sdk(&files)).profile_name(name).build();
    Ok(provider.region().await.map(|region| region.to_string()))
}

/// Returns the keys and their expiry. Reads the files anew, because other programs renew the keys in them.
pub(super) async fn keys(name: &str, region: &str) -> Result<(AwsCredential, Option<SystemTime>), Failure> {
    let permanent = |problem| Failure::Explained(BackendError::fatal(problem));
    let files = checked(name).map_err(permanent)?;
    if let Some(token) = files.token_of_profile() {
        token.check().map_err(permanent)?;
    }
    let http = aws_smithy_http_client::Builder::new().build_with_connector_fn(|_, _| connector());
    let config =
        ProviderConfig::without_region().with_region(Some(Region::new(region.to_owned()))).with_http_client(http);
    let provider = ProfileFileCredentialsProvider::builder().configure(&config).profile_files(for_sdk(&files));
    let keys =
        provider.profile_name(name).build().provide_credentials().await.map_err(|error| explain(name, &error))?;
    let (key_id, secret_key) = (keys.access_key_id().to_owned(), keys.secret_access_key().to_owned());
    Ok((AwsCredential { key_id, secret_key, token: keys.session_token().map(str::to_owned) }, keys.expiry()))
}

fn checked(name: &str) -> Result<Files, String> {
    let files = Files::read(name);
    files.check().map(|()| files)
}

/// The settings of a profile select no other bucket, so all of them count once the identity is checked.
fn for_sdk(files: &Files) -> EnvConfigFiles {
    let Texts { config, credentials } = files.clean();
    EnvConfigFiles::builder().with_contents(Kind::Config, config).with_contents(Kind::Credentials, credentials).build()
}

fn connector() -> Connector {
    let trusted =
        skipped_system_authorities().into_iter().fold(TrustStore::default(), TrustStore::with_pem_certificate);
    let tls = TlsContext::builder().with_trust_store(trusted).build().unwrap_or_default();
    let connector = Connector::builder().proxy_config(ProxyConfig::from_env());
    connector.tls_provider(Provider::rustls(CryptoMode::Ring)).tls_context(tls).build()
}

fn explain(name: &str, error: &CredentialsError) -> Failure {
    let why = match error {
        // The SDK says only that "the credential provider was not enabled".
        CredentialsError::CredentialsNotLoaded(_) => "no AWS file has credentials for it".to_owned(),
        _ => {
            let mut texts: Vec<_> = causes(error).map(ToString::to_string).collect();
            texts.dedup();
            texts.join(": ")
        }
    };
    let problem = printable(&format!("`{name}`: {why}"));
    let has_failed = matches!(error, CredentialsError::ProviderError(_));
    let is_temporary = has_failed && is_outage(error) && tls_failure(error).is_none();
    Failure::Explained(if is_temporary { BackendError::transient(problem) } else { BackendError::fatal(problem) })
}
