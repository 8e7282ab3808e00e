//! [`LockList`], the extension that lists locks.

use super::request::{BoxFuture, StepResult};

/// Lists the locks at the store, for operators. Users call [`Locker::list`](crate::Locker::list).
pub trait LockList: Send + Sync {
    /// Returns one page of the keys that begin with `prefix`. `from` is `None` for the first page, then [`Keys::next`]
    /// of the page before.
    ///
    /// A lock that is held during the whole scan appears at least once. Free locks may appear as well: core inspects
    /// each lock. Keys of pools do not appear. A page may be empty. Each page takes the store a few milliseconds at
    /// most, regardless of the number of locks.
    fn scan<'a>(&'a self, prefix: &'a str, from: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>>;
}

/// One page of a list of locks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Keys {
    /// The keys on this page: see [`Key::as_str`](crate::keys::Key::as_str).
    pub keys: Vec<String>,
    /// Where the next page begins. `None`: this is the last page.
    pub next: Option<String>,
}
