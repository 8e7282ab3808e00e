//! Loads the settings of the AWS SDK, using the files in `~/.aws` as parsed by `tasklock_aws`.

use std::env;

use aws_config::{ConfigLoader, SdkConfig, environment::EnvironmentVariableCredentialsProvider};
use aws_credential_types::provider::ProvideCredentials as _;
use tasklock_aws::{Files, TokenSource, sdk};
use tasklock_core::__private::warn;

use crate::error::DynamoError;

/// Returns the settings, and the source of a token that the SDK reads to log in.
pub(super) async fn load(loader: ConfigLoader) -> Result<(SdkConfig, Option<TokenSource>), DynamoError> {
    let named = env::var("AWS_PROFILE").ok();
    let files = Files::read(named.as_deref().unwrap_or("default"));
    let has_env_credentials = EnvironmentVariableCredentialsProvider::new().provide_credentials().await.is_ok();
    let mut token = None;
    match files.check() {
        Err(message) if has_env_credentials => warn(format_args!("the settings of an AWS file are ignored: {message}")),
        Err(message) => return Err(DynamoError::Credentials { message }),
        Ok(()) if has_env_credentials => {}
        Ok(()) => {
            warn_of_ignored_profile(named.as_deref(), &files);
            token = files.token_source();
        }
    }
    Ok((loader.profile_files(sdk::files(files.texts())).load().await, token))
}

/// Warns if `AWS_PROFILE` names an undefined profile, or if only `AWS_DEFAULT_PROFILE` is set. In both cases the SDK,
/// unlike the AWS CLI, may fall back to the role of the container or instance.
fn warn_of_ignored_profile(named: Option<&str>, files: &Files) {
    let old_name = env::var("AWS_DEFAULT_PROFILE").ok().filter(|name| !matches!(name.as_str(), "" | "default"));
    match (named, old_name) {
        (Some("" | "default"), _) | (None, None) => {}
        (Some(_), _) if files.has_profile() => {}
        (Some(name), _) => warn(format_args!("AWS_PROFILE names the profile {name:?}, but no AWS file defines it")),
        (None, Some(name)) => {
            warn(format_args!(
                "DynamoDB ignores AWS_DEFAULT_PROFILE: to log in with the profile {name:?}, set AWS_PROFILE"
            ));
        }
    }
}
