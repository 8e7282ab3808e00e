//! Finds an endpoint that is the bucket's own host.
//!
//! Requests then name the bucket twice, and `s3://acme/locks` has its objects in `acme/locks/` of the bucket `acme`. A whole fleet
//! may have such an address, so the client keeps those objects. But clients with the usual address do not see its locks.

use object_store::{ObjectStoreExt as _, aws::AmazonS3, path::Path};
use tasklock_core::{
    __private::connect::warn,
    backend::{Advice, BackendError, Findings, StepResult},
};

use super::repeated;
use crate::{
    connection::Connection,
    error::{Action, Failure},
    layout::{MISSING, PROBE},
};

impl Connection {
    /// Refuses the bucket's own host if other clients use the usual place, and warns otherwise.
    pub(crate) async fn check_host(&self) -> StepResult<()> {
        // With the right endpoint, a narrow policy would allow this read.
        self.read(MISSING).await.map_err(|error| match error.is_retryable() {
            true => error,
            false => BackendError::fatal(format!(
                "{error}. The host of `endpoint` begins with the bucket's name: if it is the bucket's own host, remove that name"
            )),
        })?;
        if !self.is_own_host().await? {
            return Ok(());
        }
        let Advice { found, change, .. } = self.advice_on_own_host();
        if self.has(&self.objects_of_host, &self.folder.object(PROBE)).await? == Some(true) {
            return Err(BackendError::fatal(format!(
                "{found}, and other clients lock in {}, so two processes could hold one lock: write the endpoint without \
                 the bucket's name, and add `addressing_style=virtual` if the server needs it",
                self.subject.place
            )));
        }
        warn(format_args!("{found}: {change}"));
        Ok(())
    }

    /// Returns whether this client has the bucket's own host.
    pub(super) async fn check_places(&self, findings: &mut Findings) -> StepResult<bool> {
        if self.is_own_host().await? {
            findings.advice.push(self.advice_on_own_host());
            return Ok(true);
        }
        let (probe, doubled) = (self.folder.object(PROBE), self.doubled_place());
        let probe = Path::from(self.bucket.as_str()).parts().chain(probe.parts()).collect();
        match self.has(&self.objects, &probe).await? {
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

    /// The host of a bucket takes the path of a list for the name of an object.
    async fn is_own_host(&self) -> StepResult<bool> {
        match self.names(&self.folder.start_of(""), None, 1).await {
            Err(failure) if failure.is_outage() => Err(self.subject.explain(Action::List, failure)),
            listed => Ok(listed.is_err_and(|failure| failure.has_code("NoSuchKey"))),
        }
    }

    /// Each client that can lock has left a probe. Returns `None` if the server refuses to tell.
    async fn has(&self, objects: &AmazonS3, probe: &Path) -> StepResult<Option<bool>> {
        match repeated(|| async { objects.get(probe).await.map_err(|error| Failure::of(&error)) }).await {
            Ok(_) => Ok(Some(true)),
            Err(failure) if failure.is_outage() => Err(self.subject.explain(Action::Read, failure)),
            Err(failure) => Ok(failure.has_code("NoSuchKey").then_some(false)),
        }
    }

    fn doubled_place(&self) -> String {
        format!("s3://{0}/{0}/{1}", self.bucket, self.folder.start_of(""))
    }

    fn advice_on_own_host(&self) -> Advice {
        let (host, place, doubled) = (&self.subject.host, &self.subject.place, self.doubled_place());
        Advice::new(
            format!("the endpoint {host} is the bucket's own host, so this client locks in {doubled}"),
            format!(
                "clients with the server's endpoint would not see these locks. Stop all clients, move the objects to {place}, \
                 and write the endpoint without the bucket's name"
            ),
        )
    }
}
