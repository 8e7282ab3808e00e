//! [`Alarm`]: when the renewer has to run next. It runs then even if a worker of the runtime is blocked.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{runtime::Handle, sync::Notify};

use super::{
    stalls::Stalls,
    watchdog::{self, Watched},
};
use crate::runtime::{
    clock::{Clock, Mono},
    workers::share_woken_task,
};

/// A timer that has not fired after this time is overdue.
const GRACE: Duration = Duration::from_millis(5);
/// The time between two probes (see `Stalls`), while a timer is overdue or a renewal is in flight.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The earliest timer of all keys of a driver.
pub(super) struct Alarm {
    at: AtomicU64,
    moved: Notify,
    /// How many renewals wait for their replies. These need a worker that watches the sockets.
    renewals: AtomicUsize,
    clock: Clock,
    runtime: Handle,
    /// The measured stalls of the runtime. `None` if tokio's time is paused, because the watchdog is not used then.
    pub(super) stalls: Option<Arc<Stalls>>,
}

/// Counts a renewal as in flight until it is dropped.
pub(super) struct Renewing(Arc<Alarm>);

impl Alarm {
    pub(super) fn new(clock: Clock, runtime: Handle) -> Arc<Self> {
        let at = AtomicU64::new(Mono::NEVER.as_nanos());
        let stalls = (!clock.is_paused()).then(Arc::default);
        let alarm = Arc::new(Alarm { at, moved: Notify::new(), renewals: AtomicUsize::new(0), clock, runtime, stalls });
        if alarm.stalls.is_some() {
            let watched: Weak<Alarm> = Arc::downgrade(&alarm);
            watchdog::watch(watched);
        }
        alarm
    }

    pub(super) fn at(&self) -> Mono {
        Mono::from_nanos(self.at.load(Ordering::SeqCst))
    }

    /// Wakes the renewer at this time, if it would sleep longer.
    pub(super) fn set_by(&self, time: Mono) {
        if time < self.at() && time.as_nanos() < self.at.fetch_min(time.as_nanos(), Ordering::SeqCst) {
            self.moved.notify_one();
            share_woken_task(&self.runtime);
            self.check_by(time.after(GRACE));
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

    /// Registers a renewal in flight. Until the result is dropped, the watchdog regularly wakes a worker, which can
    /// read the reply.
    pub(super) fn renewing(self: &Arc<Self>) -> Renewing {
        self.renewals.fetch_add(1, Ordering::SeqCst);
        self.check_by(self.clock.now().after(PROBE_INTERVAL));
        Renewing(self.clone())
    }

    fn check_by(&self, time: Mono) {
        if self.stalls.is_some() {
            watchdog::check_by(time);
        }
    }
}

impl Watched for Alarm {
    /// Spawns a probe if a timer is overdue or a renewal is in flight. Spawning from outside the runtime wakes a
    /// sleeping worker, which then drives the timers and sockets.
    fn check(self: Arc<Self>, now: Mono) -> Mono {
        let overdue_at = self.at().after(GRACE);
        if now < overdue_at && self.renewals.load(Ordering::SeqCst) == 0 {
            return overdue_at;
        }
        if let Some(stalls) = self.stalls.clone().filter(|stalls| stalls.begin_probe(now)) {
            self.runtime.clone().spawn(async move {
                let now = self.clock.now();
                let overdue_at = self.at().after(GRACE);
                stalls.end_probe(now);
                let next_probe = now.after(PROBE_INTERVAL);
                self.check_by(if now < overdue_at { overdue_at.min(next_probe) } else { next_probe });
            });
        }
        // The probe sets the next check.
        Mono::NEVER
    }
}

impl Drop for Renewing {
    fn drop(&mut self) {
        self.0.renewals.fetch_sub(1, Ordering::SeqCst);
    }
}
