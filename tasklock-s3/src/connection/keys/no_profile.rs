//! Stands for the reader of profiles in a build without it.

use tasklock_core::backend::BackendError;

use super::issuers::Issued;
use crate::error::Failure;

pub(crate) async fn region(_: &str) -> Option<String> {
    None
}

pub(super) async fn keys(_: &str, _: &str) -> Result<Issued, Failure> {
    Err(Failure::Explained(BackendError::fatal(
        "this program reads no profiles: turn on the feature `s3-profiles` of tasklock, or first run \
         `eval \"$(aws configure export-credentials --format env)\"`",
    )))
}
