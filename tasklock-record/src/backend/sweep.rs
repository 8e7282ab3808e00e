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

use super::{client::limited, writer::Writer};
use crate::{
    protocol::{Draft, Observations},
    record::{PROBE, Record, SWEPT},
    store::RecordStore,
};

/// The time between two sweeps. A client that keeps running waits a tenth to a fifth of it at first.
const PAUSE: Duration = Duration::from_secs(3600);
/// After a sweep that has failed or was cut off, the next one may begin after this time.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);
/// The longest delay of a shutdown.
const AT_CLOSE: Duration = Duration::from_secs(1);
/// The deletions that are under way at once.
const CONCURRENT: usize = 8;

/// When this client takes its turn.
#[derive(Default)]
pub(super) struct Turns(Mutex<Option<Turn>>);

struct Turn {
    due: Mono,
    is_first: bool,
}

impl Turns {
    /// Each acquisition calls this method. So a client that only reads never sweeps.
    pub(super) fn take_if_due<S: RecordStore>(&self, writer: &Arc<Writer<S>>) {
        let (now, mut turn) = (writer.client.mono(), lock(&self.0));
        let first = || Turn { due: now.after(PAUSE.mul_f64(0.1 + fastrand::f64() / 10.0)), is_first: true };
        if S::DELETES && now >= turn.get_or_insert_with(first).due {
            *turn = Some(Turn { due: now.after(PAUSE), is_first: false });
            tokio::spawn(writer.clone().sweep_unless_swept());
        }
    }

    /// A short command ends before its first turn.
    pub(super) async fn take_at_close<S: RecordStore>(&self, writer: &Arc<Writer<S>>) {
        if lock(&self.0).take().is_some_and(|turn| turn.is_first) {
            _ = timeout(AT_CLOSE, writer.clone().sweep_unless_swept()).await;
        }
    }
}

impl<S: RecordStore> Writer<S> {
    /// Callers ignore an error: it only leaves idle records, and `doctor` reports a missing right.
    async fn sweep_unless_swept(self: Arc<Self>) -> StepResult<()> {
        let mark = |when: When, keep: Duration| {
            let change = ValueChange::new(when, Some(("swept".to_owned(), Ttl::For(keep))));
            self.run(SWEPT, move |draft| {
                // A clock that was ahead must not end all sweeps.
                draft.remove_value_after(2 * PAUSE);
                Ok(draft.change_value(&change))
            })
        };
        if self.client.now().is_of_store && mark(When::Absent, PAUSE_AFTER_FAILURE).await? {
            self.sweep().await?;
            mark(When::Always, PAUSE).await?;
        }
        Ok(())
    }

    pub(super) async fn sweep(&self) -> StepResult<u64> {
        if !self.client.update_time().await? || !self.client.now().is_of_store {
            self.client.read(PROBE).await?;
        }
        let (mut from, mut deleted) = (None, 0);
        loop {
            let page = limited(self.client.store.list("", from.as_deref())).await?;
            let idle: Vec<_> = page.records.into_iter().filter(|listed| self.is_idle(listed)).collect();
            let deletions = stream::iter(idle).map(|listed| self.delete_if_idle(listed)).buffer_unordered(CONCURRENT);
            deleted += deletions.try_fold(0, async |count, is_deleted| Ok(count + u64::from(is_deleted))).await?;
            from = page.next;
            if from.is_none() {
                return Ok(deleted);
            }
        }
    }

    async fn delete_if_idle(&self, listed: Record) -> StepResult<bool> {
        match self.client.read(listed.key()).await?.filter(|stored| self.is_idle(&stored.record)) {
            Some(stored) => limited(self.client.store.delete(listed.key(), &stored.version)).await,
            None => Ok(false),
        }
    }

    fn is_idle(&self, record: &Record) -> bool {
        Draft::new(record, self.client.now(), &self.options, &Observations::default()).is_idle()
    }
}
