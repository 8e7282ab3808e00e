//! What only `file:` on Windows needs. The module `file` has its conformance suite.

mod handles;
mod input;
mod processes;
mod tokens;

use std::path::Path;

use tasklock::Locker;
use tasklock_tests::local::files;

/// A locker without a prefix, so that the key `job` has the file `_job.lock`.
fn locker(folder: &Path) -> Locker {
    Locker::builder(files(folder)).prefix("").build().unwrap()
}

/// The address in the form that the manual shows: `file:///C:/locks`.
fn url(folder: &Path) -> String {
    format!("file:///{}", folder.display()).replace('\\', "/")
}
