//! Detects an endpoint that is the bucket's own host.
//!
//! Requests then name the bucket twice, so `s3://acme/locks` stores its objects under `acme/locks/` in the bucket
//! `acme`. All clients of a deployment may use such an address, so the client keeps using those objects. But clients
//! with the correct endpoint do not see these locks.

use object_store::{ObjectStoreExt as _, aws::AmazonS3, path::Path};
use tasklock_core::{
    __private::connect::warn,
    backend::{Advice, BackendError, Findings, StepResult},
};

use super::with_retries;
use crate::{
    connection::Connection,
    error::{Action, Failure},
    layout::{MISSING_KEY, PROBE_KEY},
};

impl Connection {
    /// Checks whether the endpoint is the bucket's own host. If so, fails if other clients lock in the correct folder,
    /// and warns otherwise.
    pub(crate) async fn check_host(&self) -> StepResult<()> {
        // If the bucket is named twice, a narrow policy denies this read, although it allows it with the correct
        // endpoint.
        self.read(MISSING_KEY).await.map_err(|error| match error.is_retryable() {
            true => error,
            false => BackendError::fatal(format!(
                "{error}. The host of `endpoint` begins with the bucket's name: if it is the bucket's own host, remove that name"
            )),
        })?;
        if !self.is_own_host().await? {
            return Ok(());
        }
        let Advice { found, change, .. } = self.advice_on_own_host();
        if self.probe_exists(&self.endpoint_objects, &self.folder.object(PROBE_KEY)).await? == Some(true) {
            return Err(BackendError::fatal(format!(
                "{found}, and other clients lock in {}, so two processes could hold one lock: write the endpoint without \
                 the bucket's name, and add `addressing_style=virtual` if the server needs it",
                self.error_context.folder_uri
            )));
        }
        warn(format_args!("{found}: {change}"));
        Ok(())
    }

    /// Reports any client, including this one, whose endpoint is the bucket's own host. Returns whether this client is
    /// one of them.
    pub(super) async fn report_own_host_clients(&self, findings: &mut Findings) -> StepResult<bool> {
        if self.is_own_host().await? {
            findings.advice.push(self.advice_on_own_host());
            return Ok(true);
        }
        let probe = self.folder.object(PROBE_KEY);
        let doubled = self.doubled_folder_uri();
        let probe = Path::from(self.bucket.as_str()).parts().chain(probe.parts()).collect();
        match self.probe_exists(&self.objects, &probe).await? {
            Some(true) => findings.advise(
                format!("a client with the bucket's own host as its endpoint has locked in {doubled}"),
                "correct the endpoint of that client, and then remove those objects: two processes can hold one lock",
            ),
            Some(false) => {}
            None => findings.skip(
                "clients with the bucket's own host as their endpoint",
                format!("the right s3:GetObject on {doubled}"),
            ),
        }
        Ok(false)
    }

    /// Returns whether the endpoint is the bucket's own host. Such a host treats the path of a list request as an
    /// object name, and replies `NoSuchKey`.
    async fn is_own_host(&self) -> StepResult<bool> {
        match self.list_objects(&self.folder.object_prefix(""), None, 1).await {
            Err(failure) if failure.is_outage() => Err(self.error_context.explain(Action::List, failure)),
            listed => Ok(listed.is_err_and(|failure| failure.has_code("NoSuchKey"))),
        }
    }

    /// Returns whether a probe object exists, or `None` if the server rejects the read. Every client that can acquire
    /// locks has written a probe.
    async fn probe_exists(&self, objects: &AmazonS3, probe: &Path) -> StepResult<Option<bool>> {
        match with_retries(|| async { objects.get(probe).await.map_err(|error| Failure::of(&error)) }).await {
            Ok(_) => Ok(Some(true)),
            Err(failure) if failure.is_outage() => Err(self.error_context.explain(Action::Read, failure)),
            Err(failure) => Ok(failure.has_code("NoSuchKey").then_some(false)),
        }
    }

    fn doubled_folder_uri(&self) -> String {
        format!("s3://{0}/{0}/{1}", self.bucket, self.folder.object_prefix(""))
    }

    fn advice_on_own_host(&self) -> Advice {
        let host = &self.error_context.host;
        let folder_uri = &self.error_context.folder_uri;
        let doubled = self.doubled_folder_uri();
        Advice::new(
            format!("the endpoint {host} is the bucket's own host, so this client locks in {doubled}"),
            format!(
                "clients with the server's endpoint would not see these locks. Stop all clients, move the objects to {folder_uri}, \
                 and write the endpoint without the bucket's name"
            ),
        )
    }
}
