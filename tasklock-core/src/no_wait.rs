//! [`NoWait`]: marks the code in which the drop of a blocking guard must not wait for its release.

use std::cell::Cell;

thread_local! {
    /// Has no destructor, so the destructors of other thread-locals can read it.
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
}

/// While this value exists, dropping a blocking guard on this thread does not wait for the release, because the release
/// may depend on the code that the thread is running.
pub(crate) struct NoWait {
    was_active: bool,
}

impl NoWait {
    pub(crate) fn enter() -> Self {
        NoWait { was_active: IS_ACTIVE.replace(true) }
    }

    pub(crate) fn is_active() -> bool {
        IS_ACTIVE.get()
    }
}

impl Drop for NoWait {
    fn drop(&mut self) {
        IS_ACTIVE.set(self.was_active);
    }
}
