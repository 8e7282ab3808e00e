//! Reads, conditional writes and lists.

mod checkup;
mod hedge;
pub(crate) mod lifecycle;
mod own_host;
pub(crate) mod unsafe_servers;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    Attribute, Attributes, ObjectStore as _, ObjectStoreExt as _, PutMode, PutOptions, UpdateVersion,
    list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore as _},
    path::Path,
};
use tasklock_core::{
    __private::{Backoff, CallContext, Priority},
    backend::{BackendError, StepResult},
};
use tasklock_record::{Page, Record, Reply, StoreTime, Stored, Write};
use tokio::time::{sleep, timeout};

use crate::{
    connection::Connection,
    error::{Action, Failure},
    layout::{MAX_RECORD_SIZE, may_be_record},
};

/// The number of objects per page of a listing. Reading all of them must fit into the time limit of one request.
const PAGE_SIZE: usize = 100;
const MAX_CONCURRENT_READS: usize = 16;
/// How long the first attempt of a request may take before the client suspects a dead connection.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The backoff before retrying a throttled write. Some services accept only one write per second for each object.
const THROTTLE_BACKOFF: Duration = Duration::from_millis(1050);

type PutReply = Result<Reply<Write<String>>, Failure>;

struct Object {
    content: Vec<u8>,
    etag: String,
}

impl Connection {
    pub(crate) async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<String>>>> {
        let path = self.folder.object(key);
        let found = self.find(&path).await.map_err(|failure| self.error_context.explain(Action::Read, failure))?;
        let Some(Object { content, etag }) = found.value else { return Ok(Reply::new(None, found.time)) };
        let invalid = |why: String| {
            BackendError::fatal(format!("the object `{path}` of {}: {why}", self.error_context.folder_uri))
        };
        let record = Record::decode(&content).map_err(|error| invalid(error.to_string()))?;
        if record.key() != key {
            return Err(invalid("it has the record of another key: delete it while no process uses this lock".into()));
        }
        Ok(Reply::new(Some(Stored::new(record, etag)), found.time))
    }

    /// Replaces the object with this `ETag`, or creates the object.
    pub(crate) async fn write(&self, record: &Record, etag: Option<&str>) -> StepResult<Reply<Write<String>>> {
        let context = CallContext::current();
        let is_first_attempt = context.priority() == Priority::New && context.is_idempotent();
        let put = || Box::pin(self.put(record, etag));
        let mut first = put();
        if !is_first_attempt || !self.was_idle() {
            return self.outcome(first.await);
        }
        if let Ok(reply) = timeout(FIRST_ATTEMPT_TIMEOUT, &mut first).await {
            return self.outcome(reply);
        }
        self.close();
        let outcome = |reply| self.outcome_of_hedged(reply);
        hedge::first_reply(first.map(outcome), || put().map(outcome)).await
    }

    fn outcome(&self, reply: PutReply) -> StepResult<Reply<Write<String>>> {
        reply.or_else(|failure| match failure.refusal() {
            Some(refusal) if refusal.is_conflict() => Ok(Reply::new(Write::Conflict(None), refusal.time)),
            _ => Err(self.error_context.explain(Action::Write, failure)),
        })
    }

    /// Like `outcome`, for a hedged write. Status 409 is a transient error here, not a conflict, because the
    /// overlapping write may be this client's own and can still take effect.
    fn outcome_of_hedged(&self, reply: PutReply) -> StepResult<Reply<Write<String>>> {
        match reply {
            Err(failure) if failure.refusal().is_some_and(|refusal| refusal.status == 409) => {
                Err(BackendError::transient(format!("S3 at {} rejected an overlapping write", self.error_context.host)))
            }
            reply => self.outcome(reply),
        }
    }

    async fn put(&self, record: &Record, etag: Option<&str>) -> PutReply {
        let update =
            |etag: &str| PutMode::Update(UpdateVersion { e_tag: Some(self.if_match_value(etag)), version: None });
        let attributes = Attributes::from_iter([
            (Attribute::ContentType, "application/json"),
            (Attribute::CacheControl, "no-store"),
        ]);
        let options = PutOptions { mode: etag.map_or(PutMode::Create, update), attributes, ..PutOptions::default() };
        let path = self.folder.object(record.key());
        let put = async || {
            let put = self.objects.put_opts(&path, record.encode().into(), options.clone()).await;
            put.map_err(|error| Failure::of(&error))
        };
        let mut outcome = put().await;
        // With `queue=off`, retry a throttled write once, which is safe because it had no effect. Otherwise a try would
        // fail at the write that follows its own create.
        let is_throttled = |failure: &Failure| failure.refusal().is_some_and(|refusal| refusal.status == 429);
        if self.expects_throttling && outcome.as_ref().is_err_and(is_throttled) {
            sleep(THROTTLE_BACKOFF).await;
            outcome = put().await;
        }
        let put = outcome?;
        let etag = put.e_tag.ok_or_else(no_etag)?;
        Ok(Reply::new(Write::Written(etag), put.extensions.get().copied()))
    }

    /// Returns the value for `If-Match`. Removes the `W/` that a compressing proxy adds to the real `ETag`, because a
    /// weak `ETag` would never match.
    fn if_match_value(&self, etag: &str) -> String {
        let etag = etag.strip_prefix("W/").unwrap_or(etag);
        match (self.flips_quotes.load(Relaxed), etag.starts_with('"')) {
            (false, _) => etag.to_owned(),
            (true, true) => etag.trim_matches('"').to_owned(),
            (true, false) => format!("\"{etag}\""),
        }
    }

    pub(crate) async fn list(&self, prefix: &str, from: Option<&str>) -> StepResult<Page> {
        let names = self.list_objects(&self.folder.object_prefix(prefix), from, PAGE_SIZE).await;
        let names = names.map_err(|failure| self.error_context.explain(Action::List, failure))?;
        let objects = names.result.objects.into_iter();
        let objects = objects.filter(|object| may_be_record(&object.location) && object.size <= MAX_RECORD_SIZE as u64);
        let reads =
            stream::iter(objects).map(|object| self.read_listed_record(object.location)).buffered(MAX_CONCURRENT_READS);
        let records: Vec<_> = reads.try_collect().await?;
        Ok(Page::new(records.into_iter().flatten().collect(), names.page_token.filter(|token| !token.is_empty())))
    }

    async fn read_listed_record(&self, path: Path) -> StepResult<Option<Record>> {
        let found = self.find(&path).await.map_err(|failure| self.error_context.explain(Action::Read, failure))?;
        let record = found.value.and_then(|object| Record::decode(&object.content).ok());
        Ok(record.filter(|record| self.folder.object(record.key()) == path))
    }

    /// Reads an object, or returns `None` if it does not exist. S3 reports a missing object as `AccessDenied` unless
    /// the client may list the whole bucket. Guessing could report a held lock as free, so a listing must confirm that
    /// the object is missing.
    async fn find(&self, path: &Path) -> Result<Reply<Option<Object>>, Failure> {
        let denial = match with_retries(|| self.get(path)).await {
            Err(failure) if failure.has_code("AccessDenied") => failure,
            found => return found,
        };
        match self.list_objects(path.as_ref(), None, 1).await {
            Ok(names) if names.result.objects.iter().all(|object| object.location != *path) => {
                Ok(Reply::new(None, names.result.extensions.get().copied()))
            }
            // Another client may have created the object between the two requests.
            Ok(_) => with_retries(|| self.get(path)).await,
            Err(failure) if failure.has_code("AccessDenied") => Err(denial),
            Err(failure) => Err(failure),
        }
    }

    async fn get(&self, path: &Path) -> Result<Reply<Option<Object>>, Failure> {
        let object = match self.objects.get(path).await.map_err(|error| Failure::of(&error)) {
            Ok(object) => object,
            // Any other 404 may come from a missing bucket, or from a gateway without a server.
            Err(Failure::Refused(refusal)) if refusal.code == "NoSuchKey" => return Ok(Reply::new(None, refusal.time)),
            Err(failure) => return Err(failure),
        };
        let time = object.extensions.get::<StoreTime>().copied();
        let etag = object.meta.e_tag.clone().ok_or_else(no_etag)?;
        let content = object.bytes().await.map_err(|error| Failure::of(&error))?.into();
        Ok(Reply::new(Some(Object { content, etag }), time))
    }

    /// Lists the objects whose names begin with `start`, without those in deeper folders.
    async fn list_objects(&self, start: &str, from: Option<&str>, most: usize) -> Result<PaginatedListResult, Failure> {
        with_retries(|| async {
            let delimiter = Some("/".into());
            let max_keys = Some(most);
            let page_token = from.map(str::to_owned);
            let options = PaginatedListOptions { delimiter, max_keys, page_token, ..PaginatedListOptions::default() };
            self.objects.list_paginated(Some(start), options).await.map_err(|error| Failure::of(&error))
        })
        .await
    }
}

fn no_etag() -> Failure {
    Failure::Broken("the ETag header is missing; check `endpoint`, and each proxy in front of the server".to_owned())
}

/// Makes up to three attempts at a request that changes nothing.
async fn with_retries<T, F: Future<Output = Result<T, Failure>>>(attempt: impl Fn() -> F) -> Result<T, Failure> {
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
    for limit in [FIRST_ATTEMPT_TIMEOUT, Duration::MAX] {
        match timeout(limit, attempt()).await {
            Ok(result) if !result.as_ref().is_err_and(Failure::is_outage) => return result,
            _ => {}
        }
        backoff.wait().await;
    }
    attempt().await
}
