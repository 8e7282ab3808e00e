//! [`Alarm`]: when the renewer has to run next.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use crate::clock::Mono;

/// The earliest timer of all keys of a driver.
pub(super) struct Alarm {
    at: AtomicU64,
    moved: Notify,
}

impl Alarm {
    pub(super) fn new() -> Self {
        Alarm { at: AtomicU64::new(Mono::NEVER.as_nanos()), moved: Notify::new() }
    }

    pub(super) fn at(&self) -> Mono {
        Mono::from_nanos(self.at.load(Ordering::SeqCst))
    }

    /// Wakes the renewer at this time, if it would sleep longer.
    pub(super) fn set_by(&self, time: Mono) {
        if time < self.at() && time.as_nanos() < self.at.fetch_min(time.as_nanos(), Ordering::SeqCst) {
            self.moved.notify_one();
        }
    }

    /// Turns the alarm off. The renewer then sets it for each timer that is left.
    pub(super) fn clear(&self) {
        self.at.store(Mono::NEVER.as_nanos(), Ordering::SeqCst);
    }

    /// Completes when the alarm is set to an earlier time.
    pub(super) async fn moved(&self) {
        self.moved.notified().await;
    }
}
