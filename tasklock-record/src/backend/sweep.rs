//! The sweep: deletes idle records. All clients of a store together sweep about once an hour.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, stream};
use tasklock_core::{
    __private::lock,
    Ttl, When,
    backend::{Mono, StepResult, ValueChange},
};
use tokio::time::timeout;

use super::{client::with_timeout, writer::Writer};
use crate::{
    protocol::{Draft, Observations},
    record::{PROBE_KEY, Record, SWEEP_MARKER_KEY},
    store::RecordStore,
};

/// The time between two sweeps. A long-running client first tries to sweep after 10 to 20 % of this time.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// After a sweep that has failed or was cut off, the next one may begin after this time.
const BACKOFF_AFTER_FAILURE: Duration = Duration::from_secs(60);
/// The time limit for the sweep at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The deletions that are under way at once.
const MAX_CONCURRENT_DELETES: usize = 8;

/// When this client next tries to sweep. `None` before its first acquisition.
#[derive(Default)]
pub(super) struct SweepSchedule(Mutex<Option<NextSweep>>);

struct NextSweep {
    due: Mono,
    is_first: bool,
}

impl SweepSchedule {
    /// Spawns a sweep if one is due. Only acquisitions call this method, so a client that only reads never sweeps.
    pub(super) fn sweep_if_due<S: RecordStore>(&self, writer: &Arc<Writer<S>>) {
        let now = writer.client.mono();
        let mut next = lock(&self.0);
        let first =
            || NextSweep { due: now.after(SWEEP_INTERVAL.mul_f64(0.1 + fastrand::f64() / 10.0)), is_first: true };
        if S::DELETES && now >= next.get_or_insert_with(first).due {
            *next = Some(NextSweep { due: now.after(SWEEP_INTERVAL), is_first: false });
            tokio::spawn(writer.clone().sweep_unless_swept());
        }
    }

    /// Tries to sweep at shutdown if the first sweep is still pending. Short-lived processes exit before it is due.
    pub(super) async fn sweep_at_close<S: RecordStore>(&self, writer: &Arc<Writer<S>>) {
        if lock(&self.0).take().is_some_and(|next| next.is_first) {
            _ = timeout(CLOSE_TIMEOUT, writer.clone().sweep_unless_swept()).await;
        }
    }
}

impl<S: RecordStore> Writer<S> {
    /// Sweeps, unless a client has swept recently. Callers ignore an error: it only leaves idle records, and `doctor`
    /// reports a missing permission.
    async fn sweep_unless_swept(self: Arc<Self>) -> StepResult<()> {
        let mark = |when: When, keep: Duration| {
            let change = ValueChange::new(when, Some(("swept".to_owned(), Ttl::For(keep))));
            self.run(SWEEP_MARKER_KEY, move |draft| {
                // Discard a marker written while the clock was ahead, because it would block all sweeps until it
                // expires.
                draft.remove_value_outlasting(2 * SWEEP_INTERVAL);
                Ok(draft.change_value(&change))
            })
        };
        if self.client.now().is_store_time && mark(When::Absent, BACKOFF_AFTER_FAILURE).await? {
            self.sweep().await?;
            mark(When::Always, SWEEP_INTERVAL).await?;
        }
        Ok(())
    }

    pub(super) async fn sweep(&self) -> StepResult<u64> {
        if !self.client.update_time().await? || !self.client.now().is_store_time {
            self.client.read(PROBE_KEY).await?;
        }
        let mut from = None;
        let mut deleted = 0;
        loop {
            let page = with_timeout(self.client.store.list("", from.as_deref())).await?;
            let idle: Vec<_> = page.records.into_iter().filter(|listed| self.is_idle(listed)).collect();
            let deletions =
                stream::iter(idle).map(|listed| self.delete_if_idle(listed)).buffer_unordered(MAX_CONCURRENT_DELETES);
            deleted += deletions.try_fold(0, async |count, is_deleted| Ok(count + u64::from(is_deleted))).await?;
            from = page.next;
            if from.is_none() {
                return Ok(deleted);
            }
        }
    }

    async fn delete_if_idle(&self, listed: Record) -> StepResult<bool> {
        match self.client.read(listed.key()).await?.filter(|stored| self.is_idle(&stored.record)) {
            Some(stored) => with_timeout(self.client.store.delete(listed.key(), &stored.version)).await,
            None => Ok(false),
        }
    }

    fn is_idle(&self, record: &Record) -> bool {
        Draft::new(record, self.client.now(), &self.options, &Observations::default()).is_idle()
    }
}
