//! Finds missing rights, and settings of the bucket that endanger locks.

use tasklock_core::backend::{Findings, StepResult};
use tasklock_record::Record;

use crate::{
    connection::Connection,
    error::{Action, WRITE_RIGHTS, is_denied, reason_of_denial},
    layout::{MISSING_KEY, PROBE_KEY},
};

impl Connection {
    pub(crate) async fn findings(&self) -> StepResult<Findings> {
        let folder_uri = &self.error_context.folder_uri;
        let mut findings = Findings::default();
        if self.read(MISSING_KEY).await?.time.is_none() {
            let change =
                "let each proxy pass the header: without it, a process must observe a dead holder for a whole ttl";
            findings.advise("the replies of the server have no header Date", change);
        }
        match self.write(&Record::new(PROBE_KEY), None).await {
            Err(error) if is_denied(Action::Write, &error) => {
                let reason = reason_of_denial(&error);
                findings.advise(format!("no right to write {folder_uri}"), format!("allow {WRITE_RIGHTS} ({reason})"));
                findings.skip("the conditional writes of the server", "the right s3:PutObject");
            }
            // Ignore transient errors: a server may throttle this write because it has just accepted those of
            // `connect`.
            Err(error) if !error.is_retryable() => return Err(error),
            _ => {}
        }
        let listed = self.list_objects(&self.folder.object_prefix(""), None, 1).await;
        match listed.map_err(|failure| self.error_context.explain(Action::List, failure)) {
            Err(error) if is_denied(Action::List, &error) => {
                let change = "allow s3:ListBucket on the bucket: without it, locks and jobs cannot be listed";
                let reason = reason_of_denial(&error);
                findings.advise(format!("no right to list {folder_uri}"), format!("{change} ({reason})"));
            }
            listed => drop(listed?),
        }
        self.check_lifecycle(&mut findings).await?;
        Ok(findings)
    }
}
