//! Work on the store as a whole: the sweep, and the check of its conditional writes.

use tasklock_core::backend::{BackendError, StepResult};

use super::{client::limited, writer::Writer};
use crate::{
    protocol::{Draft, Observations},
    record::{PROBE, Record},
    store::{RecordStore, Write},
};

impl<S: RecordStore> Writer<S> {
    pub(super) async fn sweep(&self) -> StepResult<u64> {
        if !self.client.update_time().await? || !self.client.now().is_of_store {
            self.client.read(PROBE).await?;
        }
        let (mut from, mut deleted, unobserved) = (None, 0, Observations::default());
        let is_idle = |record: &Record| Draft::new(record, self.client.now(), &self.options, &unobserved).is_idle();
        loop {
            let page = limited(self.client.store.list("", from.as_deref())).await?;
            for listed in page.records.iter().filter(|listed| is_idle(listed)) {
                if let Some(stored) = self.client.read(listed.key()).await?.filter(|stored| is_idle(&stored.record)) {
                    deleted += u64::from(limited(self.client.store.delete(listed.key(), &stored.version)).await?);
                }
            }
            from = page.next;
            if from.is_none() {
                return Ok(deleted);
            }
        }
    }

    /// Other clients may check at the same time. Their writes only cause further conflicts.
    pub(super) async fn check_conditions(&self) -> StepResult<()> {
        let (client, store) = (&self.client, &self.client.store);
        let probe = || {
            let mut record = Record::new(PROBE);
            record.written = client.now().latest;
            record
        };
        if client.read(PROBE).await?.is_none() {
            client.send(store.create(&probe())).await?;
        }
        let lost = || BackendError::transient("the store does not return a record that it has just stored");
        let stored = client.read(PROBE).await?.ok_or_else(lost)?;
        let replace = async || client.send(store.replace(&probe(), &stored.version)).await.map(|reply| reply.0);
        let stale = match (replace().await?, replace().await?) {
            // S3 may refuse two overlapping writes and apply neither. Then only the second write has made the version stale.
            (Write::Conflict(_), Write::Written(_)) => replace().await?,
            (_, second) => second,
        };
        let second = client.send(store.create(&probe())).await?.0;
        let accepted = match (stale, second) {
            (Write::Conflict(_), Write::Conflict(_)) => return Ok(()),
            (Write::Written(_), _) => "a write with an old version",
            (_, Write::Written(_)) => "a second create of one record",
        };
        Err(BackendError::fatal(format!(
            "the store ignores conditional writes, so two processes could hold one lock: it has accepted {accepted}. Upgrade the \
             server, remove a proxy that drops the conditions, or choose another store"
        )))
    }
}
