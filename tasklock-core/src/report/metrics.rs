//! [`Metrics`]: turns events into metrics of the crate `metrics`. The manual's page "Metrics and spans" lists them.
//!
//! Metric handles are not cached, because a recorder may be installed later, and may drop idle metrics.

use std::{
    ptr, slice,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use metrics::{
    Gauge, Label, NoopRecorder, Recorder, SharedString, Unit, counter, describe_counter, describe_gauge,
    describe_histogram, gauge, histogram,
};

use super::{
    observer::{Observed, Observer},
    outcome::JobOutcome,
    shown::Shown,
};
use crate::model::{
    ending::{LossReason, ReleaseOutcome},
    key::name::Key,
};

const ACQUIRE_DURATION: &str = "tasklock.acquire.duration";
const ACQUIRE_ACTIVE: &str = "tasklock.acquire.active";
const ACQUIRE_QUEUED: &str = "tasklock.acquire.queued";
const HOLD_DURATION: &str = "tasklock.hold.duration";
const LEASE_ACTIVE: &str = "tasklock.lease.active";
const LEASE_LOSSES: &str = "tasklock.lease.losses";
const STORE_ERRORS: &str = "tasklock.store.errors";
const DEADLOCKS: &str = "tasklock.deadlocks";
const BODIES_DROPPED: &str = "tasklock.bodies.dropped";
const JOB_CALLS: &str = "tasklock.job.calls";
const JOB_LAST_DONE: &str = "tasklock.job.last_done";
const JOB_OVERDUE: &str = "tasklock.job.overdue";
const LEADER_STATUS: &str = "tasklock.leader.status";
const SHARDS_OWNED: &str = "tasklock.shards.owned";
const SHARDS_FAILURES: &str = "tasklock.shards.failures";

// The label values for which counters are initialized to 0. Otherwise Prometheus's `increase()` would miss the first
// increment.
const REASONS: [LossReason; 6] = {
    use LossReason::*;
    [Expired, Revoked, Unreachable, SessionClosed, ShutDown, MaxHold]
};
const OPERATIONS: [&str; 6] = ["acquisition", "wait", "confirmation", "renewal", "release", "other"];
const JOB_OUTCOMES: [JobOutcome; 6] = {
    use JobOutcome::*;
    [Ran, Done, Running, Failed, Cancelled, Paused]
};

/// The option `metric_groups`.
pub(crate) type Groups = Box<dyn Fn(&Key) -> Option<&'static str> + Send + Sync>;

pub(super) struct Metrics {
    backend: &'static str,
    groups: Option<Groups>,
    redact: bool,
    if_gone: LossReason,
    /// The address of the recorder for which `register` last ran.
    registered: AtomicUsize,
}

impl Metrics {
    pub(super) fn new(backend: &'static str, groups: Option<Groups>, redact: bool, if_gone: LossReason) -> Self {
        let metrics = Metrics { backend, groups, redact, if_gone, registered: AtomicUsize::new(0) };
        metrics.register();
        metrics
    }

    /// Whether a recorder is installed. The crate `metrics` has no API for this, so compare the recorder's vtable with
    /// `NoopRecorder`'s. An unoptimized build may duplicate that vtable. The result is then `true`, which only costs
    /// time.
    pub(super) fn are_recorded() -> bool {
        fn vtable<'a>(recorder: &(dyn Recorder + 'a)) -> *const (dyn Recorder + 'a) {
            ptr::from_ref(recorder).with_addr(0)
        }
        metrics::with_recorder(|recorder| !ptr::eq(vtable(recorder), vtable(&NoopRecorder)))
    }

    /// Describes the metrics and initializes them to 0, once for each recorder.
    fn register(&self) {
        let recorder = metrics::with_recorder(|recorder| ptr::from_ref(recorder).addr());
        if self.registered.load(Ordering::Relaxed) == recorder {
            return;
        }
        self.registered.store(recorder, Ordering::Relaxed);
        describe_histogram!(ACQUIRE_DURATION, Unit::Seconds, "Duration of calls that acquire a lock");
        describe_histogram!(HOLD_DURATION, Unit::Seconds, "Time from a grant to its release or loss");
        describe_gauge!(ACQUIRE_ACTIVE, "Tasks that are acquiring a lock");
        describe_gauge!(ACQUIRE_QUEUED, "Calls that wait because this process has too many at the store");
        describe_gauge!(LEASE_ACTIVE, "Leases that tasks hold");
        describe_counter!(LEASE_LOSSES, "Leases that their holders have lost");
        describe_counter!(STORE_ERRORS, "Calls to the store that have failed");
        describe_counter!(DEADLOCKS, "Deadlocks in which this process has taken part");
        describe_counter!(BODIES_DROPPED, "Detached bodies whose runtime has ended before them");
        describe_counter!(JOB_CALLS, "Calls of a job");
        describe_gauge!(
            JOB_LAST_DONE,
            Unit::Seconds,
            "Unix time at which this process last knew that a job had succeeded"
        );
        describe_counter!(JOB_OVERDUE, "Times that a tick was found waiting for the job of an earlier tick");
        describe_gauge!(LEADER_STATUS, "1 while this process leads, 0 otherwise");
        describe_gauge!(SHARDS_OWNED, "Shards that this process owns");
        describe_counter!(SHARDS_FAILURES, "Times that the work of a shard has failed");
        for gauge in [ACQUIRE_ACTIVE, LEASE_ACTIVE] {
            gauge!(gauge, self.grouped(&[], None)).increment(0);
        }
        gauge!(ACQUIRE_QUEUED, "backend" => self.backend).increment(0);
        counter!(DEADLOCKS, "backend" => self.backend).increment(0);
        counter!(BODIES_DROPPED, "backend" => self.backend).increment(0);
        for reason in REASONS {
            counter!(LEASE_LOSSES, self.with("reason", name_of(reason))).increment(0);
        }
        for operation in OPERATIONS {
            counter!(STORE_ERRORS, self.with("operation", operation)).increment(0);
        }
    }

    /// Counts a call that waits for admission. Returns the gauge, so that the decrement goes to the same recorder.
    pub(super) fn queued(&self) -> Option<Gauge> {
        let queued = Metrics::are_recorded().then(|| gauge!(ACQUIRE_QUEUED, "backend" => self.backend))?;
        queued.increment(1);
        Some(queued)
    }

    fn lease_ended(&self, key: &Key, held: Duration, loss: Option<LossReason>) {
        let keys = slice::from_ref(key);
        histogram!(HOLD_DURATION, self.grouped(keys, loss.map(|_| "lost"))).record(held);
        if let Some(reason) = loss {
            counter!(LEASE_LOSSES, self.with("reason", name_of(reason))).increment(1);
        }
        gauge!(LEASE_ACTIVE, self.grouped(keys, None)).decrement(1);
    }

    pub(super) fn note_success(&self, job: &Key) {
        if Metrics::are_recorded() {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            gauge!(JOB_LAST_DONE, self.named(job)).set(now);
        }
    }

    fn count_job(&self, key: &Key, outcome: JobOutcome, calls: u64) {
        let mut labels = self.named(key);
        labels.push(Label::new("outcome", outcome.as_str()));
        counter!(JOB_CALLS, labels).increment(calls);
    }

    fn with(&self, name: &'static str, value: impl Into<SharedString>) -> Vec<Label> {
        vec![Label::new("backend", self.backend), Label::new(name, value)]
    }

    /// Returns the labels for the backend, the group and the error type. With several keys, the first key determines
    /// the group.
    fn grouped(&self, keys: &[Key], error_type: Option<&'static str>) -> Vec<Label> {
        let group = self.groups.as_ref().map(|group| keys.first().and_then(group).unwrap_or("other"));
        let labels = [("backend", Some(self.backend)), ("group", group), ("error.type", error_type)];
        labels.into_iter().filter_map(|(name, value)| Some(Label::new(name, value?))).collect()
    }

    fn named(&self, key: &Key) -> Vec<Label> {
        match self.groups.as_ref().and_then(|group| group(key)) {
            Some(group) => self.with("name", group),
            None => self.with("name", Shown { key, redact: self.redact }.to_string()),
        }
    }
}

impl Observer for Metrics {
    fn observe(&self, event: &Observed<'_>) {
        if !Metrics::are_recorded() {
            return;
        }
        self.register();
        // Increment and decrement gauges instead of setting them, because several lockers may share a gauge.
        match *event {
            Observed::AcquireStarted { keys } => gauge!(ACQUIRE_ACTIVE, self.grouped(keys, None)).increment(1),
            Observed::AcquireEnded { keys, waited, outcome } => {
                histogram!(ACQUIRE_DURATION, self.grouped(keys, outcome.error_type())).record(waited);
                gauge!(ACQUIRE_ACTIVE, self.grouped(keys, None)).decrement(1);
            }
            Observed::Acquired { .. } => gauge!(LEASE_ACTIVE, self.grouped(event.keys(), None)).increment(1),
            Observed::Released { key, held, outcome } => {
                self.lease_ended(key, held, (outcome == ReleaseOutcome::AlreadyLost).then_some(self.if_gone));
            }
            Observed::NotReleased { key, held, .. } => self.lease_ended(key, held, None),
            Observed::Lost { key, held, reason } => self.lease_ended(key, held, Some(reason)),
            Observed::StoreFailed { operation, .. } => {
                counter!(STORE_ERRORS, self.with("operation", operation)).increment(1);
            }
            Observed::Deadlock { .. } => counter!(DEADLOCKS, "backend" => self.backend).increment(1),
            Observed::BodyDropped { .. } => counter!(BODIES_DROPPED, "backend" => self.backend).increment(1),
            Observed::JobStarted { key } => {
                JOB_OUTCOMES.into_iter().for_each(|outcome| self.count_job(key, outcome, 0));
                counter!(JOB_OVERDUE, self.named(key)).increment(0);
            }
            Observed::JobOverdue { key, .. } => counter!(JOB_OVERDUE, self.named(key)).increment(1),
            Observed::JobEnded { key, outcome, .. } => self.count_job(key, outcome, 1),
            Observed::CampaignStarted { key } => gauge!(LEADER_STATUS, self.named(key)).increment(0),
            Observed::TermStarted { key, .. } => gauge!(LEADER_STATUS, self.named(key)).increment(1),
            Observed::TermEnded { key, .. } => gauge!(LEADER_STATUS, self.named(key)).decrement(1),
            Observed::ShardingStarted { key } => {
                gauge!(SHARDS_OWNED, self.named(key)).increment(0);
                counter!(SHARDS_FAILURES, self.named(key)).increment(0);
            }
            Observed::ShardFailed { key, .. } => counter!(SHARDS_FAILURES, self.named(key)).increment(1),
            Observed::ShardStarted { key, .. } => gauge!(SHARDS_OWNED, self.named(key)).increment(1),
            Observed::ShardEnded { key, .. } => gauge!(SHARDS_OWNED, self.named(key)).decrement(1),
            Observed::Waiting { .. } | Observed::TimedOut { .. } | Observed::Renewed { .. } => {}
        }
    }
}

fn name_of(reason: LossReason) -> &'static str {
    match reason {
        LossReason::Expired => "expired",
        LossReason::Revoked => "revoked",
        LossReason::Unreachable => "unreachable",
        LossReason::SessionClosed => "session_closed",
        LossReason::ShutDown => "shut_down",
        LossReason::MaxHold => "max_hold",
    }
}
