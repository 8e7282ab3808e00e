//! Loads the settings of the AWS SDK, and chooses the source of credentials.
//!
//! The order is that of the SDK: keys in the environment, the profile, and then the roles of a web identity, a container
//! and an instance. The SDK would skip a source that is incomplete, so the client would sign as another identity, perhaps for
//! another account's table. Here such a source is an error. So is a profile with two sources, of which the
//! application's own SDK may choose the other one.

use std::env;

use aws_config::{
    ConfigLoader, SdkConfig, environment::EnvironmentVariableCredentialsProvider, provider_config::ProviderConfig,
    retry::RetryConfig,
};
use aws_credential_types::provider::ProvideCredentials as _;
use tasklock_aws::{Files, TokenSource, sdk};
use tasklock_core::__private::warn;

use super::credentials::Source;
use crate::error::DynamoError;

/// Reads the files in `~/.aws`, for the profile of `AWS_PROFILE`.
pub(super) fn read_files() -> Files {
    Files::read(variable("AWS_PROFILE").as_deref())
}

/// Returns the settings, and the source of credentials.
pub(super) async fn load(loader: ConfigLoader, files: Files) -> Result<(SdkConfig, Source), DynamoError> {
    let choice = choose(&files).await.map_err(|message| DynamoError::Credentials { message })?;
    // Without this setting, the SDK reads the user's, and panics for a value such as `legacy`.
    let mut loader = loader.retry_config(RetryConfig::standard());
    if files.has_issuer_endpoint() {
        loader = loader.use_dual_stack(false);
    }
    let aws = loader.profile_files(sdk::files(&files)).profile_name(files.name_in_text()).load().await;
    let source = match choice {
        Choice::Profile => Source::Profile(Box::new((files, provider_config(&aws)))),
        Choice::Chain(token) => {
            let missing = || DynamoError::Credentials { message: "the AWS SDK has no provider".to_owned() };
            Source::Chain(aws.credentials_provider().ok_or_else(missing)?, token)
        }
    };
    Ok((aws, source))
}

/// A [`Source`] before the SDK's settings are loaded.
enum Choice {
    Profile,
    Chain(Option<TokenSource>),
}

async fn choose(files: &Files) -> Result<Choice, String> {
    if EnvironmentVariableCredentialsProvider::new().provide_credentials().await.is_ok() {
        if let Err(problem) = files.check_syntax() {
            warn(format_args!("the settings of an AWS file are ignored: {problem}"));
        }
        return Ok(Choice::Chain(None));
    }
    if variable("AWS_ACCESS_KEY_ID").is_some() {
        return Err("AWS_ACCESS_KEY_ID is set without AWS_SECRET_ACCESS_KEY: set both, or neither".to_owned());
    }
    files.check()?;
    files.check_one_login()?;
    warn_of_ignored_profile(files);
    if files.names_source() { Ok(Choice::Profile) } else { TokenSource::of_environment().map(Choice::Chain) }
}

/// Returns the settings that the SDK's own chain gives its providers.
fn provider_config(aws: &SdkConfig) -> ProviderConfig {
    let mut config = ProviderConfig::without_region()
        .with_region(aws.region().cloned())
        .with_use_fips(aws.use_fips())
        .with_use_dual_stack(aws.use_dual_stack());
    if let Some(http) = aws.http_client() {
        config = config.with_http_client(http);
    }
    if let Some(timeouts) = aws.timeout_config() {
        config = config.with_timeout_config(timeouts.clone());
    }
    config
}

/// Warns if `AWS_PROFILE` is set on a machine without AWS files, or if only `AWS_DEFAULT_PROFILE` is set. In both cases the
/// client, unlike the AWS CLI, may use the role of the container or instance.
fn warn_of_ignored_profile(files: &Files) {
    let old_name = variable("AWS_DEFAULT_PROFILE").filter(|name| name != "default");
    match (variable("AWS_PROFILE").as_deref(), old_name) {
        (Some("default"), _) | (None, None) => {}
        (Some(_), _) if files.has_profile() => {}
        (Some(name), _) => warn(format_args!("AWS_PROFILE names the profile {name:?}, but no AWS file defines it")),
        (None, Some(name)) => {
            warn(format_args!(
                "DynamoDB ignores AWS_DEFAULT_PROFILE: to log in with the profile {name:?}, set AWS_PROFILE"
            ));
        }
    }
}

/// Returns a variable, unless it is blank.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.trim().is_empty())
}
