//! Loads the settings of the AWS SDK, using the files in `~/.aws` as parsed by `tasklock_aws`.

use std::env;

use aws_config::{ConfigLoader, SdkConfig, environment::EnvironmentVariableCredentialsProvider};
use aws_credential_types::provider::ProvideCredentials as _;
use tasklock_aws::{Files, Texts, TokenSource, sdk};
use tasklock_core::__private::connect::warn;

use crate::error::DynamoError;

/// Returns the settings, and the source of a token that the SDK reads to log in.
pub(super) async fn load(
    loader: impl Fn() -> ConfigLoader + Send + Sync,
) -> Result<(SdkConfig, Option<TokenSource>), DynamoError> {
    let named = env::var("AWS_PROFILE").ok();
    let files = Files::read(named.as_deref().unwrap_or("default"));
    let has_env_credentials = EnvironmentVariableCredentialsProvider::new().provide_credentials().await.is_ok();
    if has_env_credentials {
        return Ok((load_as_before(loader, &files).await, None));
    }
    files.check().map_err(|message| DynamoError::Credentials { message })?;
    warn_of_ignored_profile(named.as_deref(), &files);
    // If the SDK rejects the raw files, no earlier tasklock version could connect with them, so the cleaned files are
    // safe to use.
    let settings = if files.were_rejected() {
        load_with(loader(), files.clean()).await
    } else {
        load_as_before(loader, &files).await
    };
    Ok((settings, files.token_source()))
}

/// Loads the settings as earlier tasklock versions interpreted the files.
///
/// A region or endpoint that those versions ignored would select a different table, and so different locks. Such
/// settings apply only if no region is known without them, because then no earlier version could connect.
async fn load_as_before(loader: impl Fn() -> ConfigLoader + Send + Sync, files: &Files) -> SdkConfig {
    let settings = load_with(loader(), files.earlier()).await;
    if settings.region().is_none() && files.clean() != files.earlier() {
        return load_with(loader(), files.clean()).await;
    }
    files.warn_of_ignored_settings();
    settings
}

async fn load_with(loader: ConfigLoader, texts: Texts) -> SdkConfig {
    loader.profile_files(sdk::files(texts)).load().await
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
