//! [`Services`]: what all keys of a driver use.

use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
};

use tokio::runtime::Handle;

use super::{admission::Admission, alarm::Alarm, closing::Closing, store::StoreAdapter};
use crate::{
    model::key::name::Key,
    report::reporter::{Report, Reporter},
    runtime::clock::Clock,
};

/// The parts of a driver that belong to no key. A step of one key gets these, and cannot reach other keys.
pub(super) struct Services {
    pub(super) store: Replaceable<StoreAdapter>,
    pub(super) admission: Replaceable<Admission>,
    pub(super) clock: Clock,
    pub(super) runtime: Handle,
    pub(super) alarm: Arc<Alarm>,
    pub(super) closing: Closing,
    pub(super) reporter: Reporter,
}

impl Services {
    pub(super) fn report(&self, key: &Key, event: Report) {
        self.reporter.report(self.clock.now(), key, event);
    }
}

/// A part that a locker replaces once, if it has started offline. References to the first value stay valid, so a read
/// needs no mutex.
pub(super) struct Replaceable<T> {
    first: T,
    second: OnceLock<T>,
}

impl<T> Replaceable<T> {
    pub(super) fn new(first: T) -> Self {
        Replaceable { first, second: OnceLock::new() }
    }

    pub(super) fn replace(&self, second: T) {
        let is_first_time = self.second.set(second).is_ok();
        debug_assert!(is_first_time, "a locker connects once");
    }
}

impl<T> Deref for Replaceable<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.second.get().unwrap_or(&self.first)
    }
}
