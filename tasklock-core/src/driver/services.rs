//! [`Services`]: what all keys of a driver use.

use std::sync::Arc;

use tokio::runtime::Handle;

use super::{admission::Admission, alarm::Alarm, closing::Closing, store::StoreAdapter};
use crate::{
    clock::Clock,
    key::name::Key,
    report::reporter::{Report, Reporter},
};

/// The parts of a driver that belong to no key. A step of one key gets these, and cannot reach other keys.
pub(super) struct Services {
    pub(super) store: StoreAdapter,
    pub(super) admission: Admission,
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
