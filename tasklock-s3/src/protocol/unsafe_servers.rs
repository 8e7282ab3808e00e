//! Rejects versions of SeaweedFS whose conditional writes are not atomic.
//!
//! The check at `connect` sends one request at a time, so it cannot detect a server that fails only when writes
//! overlap. Testing with concurrent writes would make every short command slow and expensive, while reading the
//! `Server` header costs nothing.

use tasklock_core::backend::{BackendError, StepResult};

use crate::connection::Connection;

/// The first version with commit 0adb78bc6 of SeaweedFS, which makes the condition and the write one step.
const FIRST_SAFE_VERSION: (u32, u32) = (4, 18);

impl Connection {
    /// Call this after the first reply.
    pub(crate) fn check_server(&self) -> StepResult<()> {
        let Some(version) = self.server().and_then(unsafe_version) else { return Ok(()) };
        let (major, minor) = FIRST_SAFE_VERSION;
        Err(BackendError::fatal(format!(
            "S3 at {} is SeaweedFS {version}, which accepts two concurrent writes with one condition, so two processes could hold \
             one lock: upgrade the server to {major}.{minor} or later, or choose another store",
            self.error_context.host
        )))
    }
}

/// Returns the version for the error message if the `Server` header names an unsafe SeaweedFS. The header looks like
/// `SeaweedFS 30GB 4.09`. From 2021 to 2024, it was only `SeaweedFS S3`.
fn unsafe_version(header: &str) -> Option<String> {
    let rest = header.strip_prefix("SeaweedFS")?;
    match rest.split([' ', '/', '-']).find_map(version) {
        Some((major, minor)) => ((major, minor) < FIRST_SAFE_VERSION).then(|| format!("{major}.{minor:02}")),
        None => (rest == " S3").then(|| "of 2024 or earlier".to_owned()),
    }
}

fn version(word: &str) -> Option<(u32, u32)> {
    let mut numbers = word.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Reads the text as the header `Server`.
#[cfg(any(test, fuzzing))]
pub fn fuzz(header: &str) {
    unsafe_version(header);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_version_before_the_repair_is_unsafe() {
        for rest in
            ["30GB 3.97", "30GB 4.07", "8000GB 4.09", "30GB 4.16 d4d2e511e", "30GB 4.17-1", "S3 30GB 2.70", "S3"]
        {
            assert!(unsafe_version(&format!("SeaweedFS {rest}")).is_some(), "{rest}");
        }
        for rest in ["30GB 4.18", "30GB 4.100", "30GB 5.00", "30GB 14.09", "30GB", ""] {
            assert_eq!(unsafe_version(&format!("SeaweedFS {rest}")), None, "{rest}");
        }
        assert_eq!(unsafe_version("nginx/4.09"), None);
    }
}
