//! Reads a profile in `~/.aws`: fixed keys, a program, a role or single sign-on.

use std::time::SystemTime;

use aws_config::{
    Region, meta::region::ProvideRegion as _, profile::ProfileFileRegionProvider, provider_config::ProviderConfig,
};
use object_store::aws::AwsCredential;
use tasklock_aws::{Files, sdk};
use tasklock_core::backend::{BackendError, StepResult};

use crate::error::{Failure, printable};

pub(crate) async fn region(name: &str) -> StepResult<Option<String>> {
    let files = read_checked_files(name).map_err(|problem| {
        BackendError::fatal(format!("no credentials for S3 from the profile `{name}`: {problem}"))
    })?;
    let provider = ProfileFileRegionProvider::builder()
        .profile_files(sdk::files(&files))
        .profile_name(files.name_in_text())
        .build();
    Ok(provider.region().await.map(|region| region.to_string()))
}

/// Returns the keys and their expiry. Reads the files anew, because other programs renew the keys in them.
pub(super) async fn keys(name: &str, region: &str) -> Result<(AwsCredential, Option<SystemTime>), Failure> {
    let files = read_checked_files(name).map_err(|problem| Failure::Explained(BackendError::fatal(problem)))?;
    let http = sdk::observed(sdk::http_client(sdk::authorities()));
    let config =
        ProviderConfig::without_region().with_region(Some(Region::new(region.to_owned()))).with_http_client(http);
    let keys = sdk::load_profile(&files, config).await.map_err(|error| {
        let kind = if error.is_retryable() { BackendError::transient } else { BackendError::fatal };
        Failure::Explained(kind(printable(&format!("`{name}`: {error}"))))
    })?;
    let key_id = keys.access_key_id().to_owned();
    let secret_key = keys.secret_access_key().to_owned();
    Ok((AwsCredential { key_id, secret_key, token: keys.session_token().map(str::to_owned) }, keys.expiry()))
}

fn read_checked_files(name: &str) -> Result<Files, String> {
    let files = Files::read(Some(name));
    files.check().map(|()| files)
}
