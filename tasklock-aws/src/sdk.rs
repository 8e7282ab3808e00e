//! Loads credentials with the AWS SDK.
//!
//! The SDK has one type of error for a throttled STS, a denied role and a failed program, and often keeps the status
//! only in a text. So [`load`] judges by the last request that the SDK has sent during the load:
//!
//! | last request | error |
//! |---|---|
//! | none: a file, a variable or a profile's program has failed | permanent |
//! | its reply is [a refusal](is_refusal), or TLS has failed | permanent |
//! | any other, with or without a reply | transient, unless the SDK's type says that the source is missing or invalid |

use std::{cell::Cell, env, error::Error, iter};

use aws_config::{BehaviorVersion, profile::ProfileFileCredentialsProvider, provider_config::ProviderConfig};
use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials, error::CredentialsError},
};
use aws_runtime::{
    auth::sigv4,
    env_config::file::{EnvConfigFileKind as Kind, EnvConfigFiles},
};
use aws_smithy_http_client::{
    Connector,
    proxy::ProxyConfig,
    tls::{Provider, TlsContext, TrustStore, rustls_provider::CryptoMode},
};
use aws_smithy_runtime_api::client::{
    http::{
        HttpClient as _, HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
    },
    interceptors::{Intercept, context::FinalizerInterceptorContextRef},
    orchestrator::{HttpRequest, HttpResponse},
    result::ConnectorError,
    runtime_components::{GetIdentityResolver as _, RuntimeComponents},
};
use aws_smithy_types::{byte_stream::ByteStream, config_bag::ConfigBag};
use tasklock_connect::{authorities_as_pem, missing_authorities, skipped_system_authorities, tls_failure};
use tasklock_core::{
    __private::warn,
    backend::{BackendError, StepResult},
};

use crate::{files::Files, refusal::is_refusal, rotation::Rotation, token::without_container_token};

tokio::task_local! {
    /// Whether a failure of this task's load may be transient: the load has sent a request, and the last request has
    /// not failed permanently.
    static IS_TRANSIENT: Cell<bool>;
}

/// Notes the outcome of each request in [`IS_TRANSIENT`].
#[derive(Debug)]
struct Observer(SharedHttpConnector);

/// An interceptor that reports a user's client without a credentials provider. It replaces the SDK's own error, which
/// has no public type.
#[derive(Debug)]
pub struct MissingProvider;

/// Returns the SDK's behaviour that this crate is tested with. With `latest()`, a user's `cargo update` could change retries
/// and time limits.
#[must_use]
#[allow(deprecated, reason = "the SDK deprecates each version when it adds the next one")]
pub fn behavior_version() -> BehaviorVersion {
    BehaviorVersion::v2026_12_14()
}

/// Loads the credentials of the profile, and of no other source. The HTTP client of `config` must be [`observed`].
///
/// The SDK's own chain would skip a profile that it cannot use, and continue with the role of the container or instance.
pub async fn load_profile(profiles: &Files, config: ProviderConfig) -> StepResult<Credentials> {
    if let Some(token) = profiles.token_of_profile() {
        token.check().map_err(BackendError::fatal)?;
    }
    if profiles.assumes_role() && profiles.has_endpoint("sts") {
        profiles.check_no_fips().map_err(|problem| BackendError::fatal(format!("STS: {problem}")))?;
    }
    let mut config = config.with_behavior_version(Some(behavior_version()));
    if profiles.has_issuer_endpoint() {
        config = config.with_use_dual_stack(Some(false));
    }
    // Each load has its own provider, because a provider reports the fault of a profile only once.
    let provider = ProfileFileCredentialsProvider::builder().configure(&config).profile_files(files(profiles));
    let provider = provider.profile_name(profiles.name_in_text()).build();
    load(&provider, |reason| match reason {
        Some(reason) => format!("{} ({reason})", profiles.why_no_credentials()),
        None => profiles.why_no_credentials(),
    })
    .await
}

/// Loads credentials with a provider, whose HTTP client must be [`observed`]. If the provider has no source,
/// `without_source` gets the SDK's reason, and returns the message.
pub async fn load(
    provider: &impl ProvideCredentials,
    without_source: impl FnOnce(Option<String>) -> String + Send,
) -> StepResult<Credentials> {
    let load = async { (provider.provide_credentials().await, IS_TRANSIENT.with(Cell::get)) };
    let (loaded, is_transient) = IS_TRANSIENT.scope(Cell::new(false), load).await;
    match loaded {
        Ok(credentials) => Ok(credentials),
        // Most machines have no metadata service, which the SDK tries last.
        Err(error @ CredentialsError::CredentialsNotLoaded(_)) => {
            Err(BackendError::fatal(without_source(error.source().map(|_| describe(&error)))))
        }
        Err(error @ CredentialsError::InvalidConfiguration(_)) => Err(BackendError::fatal(describe(&error))),
        Err(error) if tls_failure(&error).is_some() => {
            let advice = "TLS to the credential source failed: for a private CA, set AWS_CA_BUNDLE";
            Err(BackendError::fatal(format!("{advice} ({})", describe(&error))).with_source(error))
        }
        Err(error) if is_transient => Err(BackendError::transient(describe(&error))),
        Err(error) => Err(BackendError::fatal(describe(&error))),
    }
}

/// Joins the causes of the error, whose own text only says that credentials have failed.
fn describe(error: &CredentialsError) -> String {
    let causes = iter::successors(error.source().or(Some(error)), |cause| (*cause).source());
    let mut texts: Vec<_> = causes.map(|cause| cause.to_string().trim_end().to_owned()).collect();
    texts.dedup();
    without_container_token(texts.join(": "))
}

/// Returns the client for the requests of a provider of credentials.
#[must_use]
pub fn observed(client: SharedHttpClient) -> SharedHttpClient {
    http_client_fn(move |settings, components| {
        SharedHttpConnector::new(Observer(client.http_connector(settings, components)))
    })
}

impl HttpConnector for Observer {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let note = |is_transient| _ = IS_TRANSIENT.try_with(|noted| noted.set(is_transient));
        // Assume a transient failure until the reply arrives, because the SDK drops a request that takes too long.
        note(true);
        let reply = self.0.call(request);
        HttpConnectorFuture::new(async move {
            let mut reply = reply.await.inspect_err(|error| note(!error.is_user()))?;
            let code = error_code(&mut reply).await?;
            note(!is_refusal(reply.status().as_u16(), &code));
            Ok(reply)
        })
    }
}

/// Returns the code in an error document of STS, which throttles with the status 400.
async fn error_code(reply: &mut HttpResponse) -> Result<String, ConnectorError> {
    if reply.status().as_u16() != 400 {
        return Ok(String::new());
    }
    let body = ByteStream::new(reply.take_body()).collect().await;
    let body = body.map_err(|error| ConnectorError::io(error.into()))?.into_bytes();
    let document = String::from_utf8_lossy(&body);
    let code = document.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
    let code = code.map(|(code, _)| code.to_owned()).unwrap_or_default();
    *reply.body_mut() = body.into();
    Ok(code)
}

impl Intercept for MissingProvider {
    fn name(&self) -> &'static str {
        "MissingProvider"
    }

    fn read_after_attempt(
        &self,
        context: &FinalizerInterceptorContextRef<'_>,
        components: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        // Report only a request that was never sent. A client that signs in another way, or not at all, has sent its
        // request, so the context no longer has it.
        let is_unsent = context.request().is_some();
        if is_unsent && components.identity_resolver(sigv4::SCHEME_ID).is_none() {
            return Err(CredentialsError::not_loaded("the client has no credentials provider").into());
        }
        Ok(())
    }
}

/// The default client of the SDK, which obeys `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, but with the crate `ring` for
/// TLS.
#[must_use]
pub fn http_client(tls: TlsContext) -> SharedHttpClient {
    rotating_client(tls, Rotation::default())
}

/// An [`http_client`] that begins each connection with the address that `rotation` selects.
pub(crate) fn rotating_client(tls: TlsContext, rotation: Rotation) -> SharedHttpClient {
    aws_smithy_http_client::Builder::new().build_with_connector_fn(move |settings, components| {
        let mut connector = Connector::builder().proxy_config(ProxyConfig::from_env());
        connector.set_connector_settings(settings.cloned());
        connector.set_sleep_impl(components.and_then(|components| components.sleep_impl()));
        let connector = connector.tls_provider(Provider::rustls(CryptoMode::Ring)).tls_context(tls.clone());
        connector.build_with_resolver(rotation.clone())
    })
}

/// Returns the settings for a client without TLS, whose machine needs no CAs.
#[must_use]
pub fn no_authorities() -> TlsContext {
    TlsContext::builder().with_trust_store(TrustStore::empty()).build().unwrap_or_default()
}

/// Returns the trusted CAs: those in `AWS_CA_BUNDLE`, which the SDK ignores, or else those of the system, as in the AWS
/// CLI.
#[must_use]
pub fn authorities() -> TlsContext {
    let bundle = env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty());
    // A debug build of the SDK panics if it is to use the system's CAs, and there are none.
    let mut trusted = TrustStore::default().with_native_roots(bundle.is_none() && missing_authorities().is_none());
    let more = match bundle {
        Some(file) => {
            let unusable =
                |problem: &String| warn(format_args!("no CA is trusted, because of AWS_CA_BUNDLE: {problem}"));
            authorities_as_pem(file.as_ref()).inspect_err(unusable).ok()
        }
        None => skipped_system_authorities(),
    };
    if let Some(pem) = more {
        trusted = trusted.with_pem_certificate(pem);
    }
    TlsContext::builder().with_trust_store(trusted).build().unwrap_or_default()
}

/// Returns the files that the SDK reads instead of those in `~/.aws`.
#[must_use]
pub fn files(files: &Files) -> EnvConfigFiles {
    EnvConfigFiles::builder().with_contents(Kind::Config, files.text()).build()
}
