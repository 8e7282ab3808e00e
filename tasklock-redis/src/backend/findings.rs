//! Collects what `tasklock doctor` reports about the servers, the format and the user's permissions.

use tasklock_core::{
    backend::{BoxFuture, Checkup, Findings, StepResult},
    keys::Key,
};

use crate::{backend::lock::RedisLock, connection::cluster::Cluster, layout::keys::slot_of, protocol::rights};

impl Checkup for RedisLock {
    fn findings(&self) -> BoxFuture<'_, StepResult<Findings>> {
        Box::pin(async {
            let on_markers = self.format.advice(|marker| self.nodes.read_marker(marker)).await?;
            let marker = self.format.readable_marker();
            let mut findings = self.nodes.findings(marker.as_ref()).await?;
            findings.advice.extend(on_markers);
            let subject = "the ACL rules of this user";
            let Some(marker) = marker else {
                findings.skip(subject, "the right to read the keys of the prefix");
                return Ok(findings);
            };
            match self.nodes.command(&marker, &rights::question(&marker)).await {
                Ok(answer) => findings.advice.extend(rights::advice(&answer)),
                // Include the server's error, because it names any missing permission.
                Err(error) => findings.skip(subject, format!("Redis 7.0 or later, and an answer to `EVAL` ({error})")),
            }
            Ok(findings)
        })
    }

    fn server_count(&self) -> usize {
        self.nodes.cluster().map_or(1, Cluster::master_count)
    }

    fn server_of(&self, key: &Key) -> usize {
        self.nodes.cluster().map_or(0, |cluster| cluster.number_of_master(slot_of(key)))
    }
}
