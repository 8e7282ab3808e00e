//! A stub that replaces `profile.rs` in builds without the `profiles` feature.

use std::time::SystemTime;

use object_store::aws::AwsCredential;
use tasklock_core::backend::{BackendError, StepResult};

use crate::error::Failure;

pub(crate) async fn region(_: &str) -> StepResult<Option<String>> {
    Ok(None)
}

pub(super) async fn keys(_: &str, _: &str) -> Result<(AwsCredential, Option<SystemTime>), Failure> {
    Err(Failure::Explained(BackendError::fatal(
        "this build does not read AWS profiles: turn on the feature `s3-profiles` of tasklock, or first run `eval \"$(aws configure \
         export-credentials --format env)\"`",
    )))
}
