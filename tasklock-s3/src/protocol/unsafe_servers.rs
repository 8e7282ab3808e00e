//! The servers whose conditional writes are known to be unsafe.
//!
//! The check at `connect` sends one request at a time, so it cannot find a server that fails only when writes overlap. A race would
//! make each short command slow and dear, while the header `Server` costs nothing. List a version only if `tasklock doctor` has
//! failed on it with that header hidden.

use tasklock_core::backend::{BackendError, StepResult};

use crate::connection::Connection;

struct UnsafeServer {
    product: &'static str,
    version: &'static str,
    /// The oldest later version that has passed the race.
    repaired_in: &'static str,
}

const UNSAFE_SERVERS: &[UnsafeServer] = &[UnsafeServer { product: "SeaweedFS", version: "4.09", repaired_in: "4.18" }];

impl Connection {
    /// Call this after the first reply.
    pub(crate) fn check_server(&self) -> StepResult<()> {
        let Some(UnsafeServer { product, version, repaired_in }) = self.server().and_then(find) else { return Ok(()) };
        Err(BackendError::fatal(format!(
            "S3 at {} is {product} {version}, which accepts two concurrent writes with one condition, so two processes could hold \
             one lock: upgrade the server to {repaired_in} or later, or choose another store",
            self.subject.host
        )))
    }
}

/// The header has words such as `SeaweedFS 30GB 4.09`.
fn find(header: &str) -> Option<&'static UnsafeServer> {
    let has = |word| header.split([' ', '/']).any(|part| part == word);
    UNSAFE_SERVERS.iter().find(|server| has(server.product) && has(server.version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_version_is_unsafe() {
        for header in ["SeaweedFS 30GB 4.09", "SeaweedFS 8000GB 4.09"] {
            assert!(find(header).is_some(), "{header}");
        }
        for header in
            ["SeaweedFS 30GB 4.18", "SeaweedFS 30GB 4.091", "SeaweedFS 30GB 14.09", "SeaweedFS S3", "nginx/4.09", ""]
        {
            assert!(find(header).is_none(), "{header}");
        }
    }
}
