//! Runs a call within its [`TimeLimit`], and finds out meanwhile whether the store is slow or silent.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, timeout, timeout_at};

use super::{driver::Driver, store::caught, time_limit::TimeLimit};
use crate::{
    clock::Mono,
    connect::{CallContext, Priority},
    error::BackendError,
    options::DEFAULT_TTL,
};

/// How often the driver checks on a call without a reply. By then, the call of a task that hangs has moved to the runtime.
const CHECK: Duration = Duration::from_millis(1_250);
const PING_LIMIT: Duration = Duration::from_secs(10);

impl Driver {
    /// Runs a call to the backend. Without a reply, the error is the time waited. If the limit moves, `extended` gets the time left.
    pub(crate) async fn limited<T>(
        self: &Arc<Self>,
        limit: TimeLimit,
        sent: Mono,
        // Pinned by the caller, because each copy of this future would enlarge the allocation of each call.
        call: Pin<&mut (impl Future<Output = T> + Send)>,
        extended: impl Fn(Duration) + Send,
    ) -> Result<T, Duration> {
        let TimeLimit { priority, within, longest, ttl, is_repeated } = limit;
        let (context, liveness) = (CallContext::new(priority), &self.services.liveness);
        let (start, mut call) = (Instant::now(), pin!(context.clone().scope(call)));
        let tolerates_slow_writes = ttl.length() > DEFAULT_TTL && longest > within;
        let (mut elapsed, mut end) = (Duration::ZERO, within);
        liveness.sent(sent);
        loop {
            elapsed = end.min(elapsed + CHECK);
            if let Ok(reply) = timeout_at(start + elapsed, &mut call).await {
                return Ok(reply);
            }
            // An early reply says nothing about the request that is slow.
            let has_reply = context.take_reply() && elapsed > CHECK;
            if has_reply {
                liveness.answered(self.now());
            }
            // An earlier answer may have been on its way when the store failed.
            let heard = Some(liveness.last_answer().since(sent)).filter(|heard| *heard >= CHECK);
            let later = heard.filter(|_| has_reply || tolerates_slow_writes).map(|heard| longest.min(heard + within));
            if let Some(later) = later.filter(|later| *later > end) {
                end = later;
                extended(end - elapsed);
            }
            if elapsed >= end {
                return Err(end);
            }
            // Until then, the backend's own limit may end the call, so that the next one replaces a dead connection.
            context.set_patient(heard.is_some() && (is_repeated || elapsed + CHECK >= within));
            if tolerates_slow_writes || is_repeated && priority != Priority::Held {
                self.probe();
            }
        }
    }

    /// Notes the end of an admitted call.
    pub(crate) fn note_end(&self, priority: Priority, sent: Mono, error: Option<&BackendError>) {
        let now = self.now();
        self.services.liveness.ended((sent, now), error);
        if priority == Priority::New && error.is_none() {
            self.services.admission.note_time(now.since(sent));
        }
    }

    /// Pings the store, unless it has just answered. All slow calls share one ping.
    fn probe(self: &Arc<Self>) {
        let (driver, liveness, now) = (self.clone(), &self.services.liveness, self.now());
        if now.since(liveness.last_answer()) < CHECK || self.services.closing.is_closed() {
            return;
        }
        if liveness.is_probed.swap(true, Relaxed) {
            return;
        }
        liveness.sent(now);
        self.runtime().spawn(async move {
            if let Ok(Ok(Ok(()))) = timeout(PING_LIMIT, caught(driver.backend().ping())).await {
                driver.services.liveness.answered(driver.now());
            }
            driver.services.liveness.is_probed.store(false, Relaxed);
        });
    }
}
