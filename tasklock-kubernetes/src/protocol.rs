//! [`Leases`]: the requests for the Leases of one namespace.

use std::time::Duration;

use http::StatusCode;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tasklock_core::backend::{BackendError, StepResult};
use tasklock_record::{Reply, Write};
use tokio::{sync::watch, time::timeout};
use url::form_urlencoded::byte_serialize;

use crate::{
    connection::{Answer, Connection},
    error::Verb,
    layout::{LABEL, Object, empty_lease},
};

const PAGE: u32 = 200;
/// The server ends a watch after this time. A watch that lasts longer has a dead connection.
const WATCH: Duration = Duration::from_secs(300);
/// A watch on a dead connection looks like a Lease that does not change. So a read checks a watch that is quiet for this time.
const QUIET: Duration = Duration::from_secs(4);
/// A check that takes longer may have a dead connection, too.
const CHECK_LIMIT: Duration = Duration::from_secs(2);

pub(crate) struct Leases {
    pub(crate) connection: Connection,
    path: String,
}

/// Why a watch has ended.
#[derive(PartialEq, Eq)]
enum End {
    TooOld,
    Other,
}

impl Leases {
    pub(crate) fn new(connection: Connection) -> Self {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", connection.place.namespace);
        Leases { connection, path }
    }

    pub(crate) async fn get(&self, name: &str) -> StepResult<Reply<Option<Object>>> {
        let answer = self.connection.call(Verb::Get, &self.path_of(name), None).await?;
        let time = answer.time;
        Ok(Reply::new(if is_missing(&answer) { None } else { Some(self.object(Verb::Get, answer)?) }, time))
    }

    pub(crate) async fn create(&self, name: &str, lease: &Value) -> StepResult<Reply<Write<Object>>> {
        let mut answer = self.connection.call(Verb::Create, &self.path, Some(lease)).await?;
        // The server cannot compare a POST with the `resourceNames` of a Role.
        if answer.status == StatusCode::FORBIDDEN {
            answer = self.connection.call(Verb::Update, &self.path_of(name), Some(lease)).await?;
        }
        self.written(Verb::Create, exists(&answer), answer)
    }

    /// `lease` has the `uid` and the `resourceVersion` that were read.
    pub(crate) async fn replace(&self, name: &str, lease: &Value) -> StepResult<Reply<Write<Object>>> {
        let answer = self.connection.call(Verb::Update, &self.path_of(name), Some(lease)).await?;
        self.written(Verb::Update, has_changed(&answer), answer)
    }

    pub(crate) async fn delete(&self, name: &str, read: &Object) -> StepResult<bool> {
        let options = json!({ "preconditions": { "uid": read.uid(), "resourceVersion": read.version() } });
        let answer = self.connection.call(Verb::Delete, &self.path_of(name), Some(&options)).await?;
        if has_changed(&answer) { Ok(false) } else { self.body(Verb::Delete, answer).map(|_| true) }
    }

    /// Returns one page of the Leases with tasklock's label, and where the next page begins.
    pub(crate) async fn list(&self, from: Option<&str>) -> StepResult<(Vec<Object>, Option<String>)> {
        let (label, from) = (encoded(LABEL), encoded(from.unwrap_or_default()));
        let path = format!("{}?labelSelector={label}&limit={PAGE}&continue={from}", self.path);
        let mut page = self.body(Verb::List, self.connection.call(Verb::List, &path, None).await?)?;
        let next = page["metadata"]["continue"].as_str().filter(|next| !next.is_empty()).map(str::to_owned);
        let Value::Array(leases) = page["items"].take() else { return Ok((Vec::new(), next)) };
        Ok((leases.into_iter().filter_map(Object::new).collect(), next))
    }

    /// Passes each state after `since` to `changed`, until that returns false.
    pub(crate) async fn watch(
        &self,
        name: &str,
        since: &Object,
        changed: impl Fn(Object) -> bool + Send + Sync,
    ) -> StepResult<()> {
        let (last, mut events) = watch::channel(since.version().to_owned());
        let next = |lease: Object| {
            last.send_replace(lease.version().to_owned());
            lease.uid() == since.uid() && (lease.version() == since.version() || changed(lease))
        };
        let watching = async {
            // The server forgets a version after some minutes, even if it is still the present one of its Lease.
            if self.follow(name, since.version(), &next).await? == End::TooOld
                && self.get(name).await?.value.is_some_and(|present| present.version() == since.version())
            {
                self.follow(name, "", &next).await?;
            }
            Ok(())
        };
        tokio::select! {
            ended = timeout(WATCH + Duration::from_secs(10), watching) => ended.unwrap_or(Ok(())),
            () = self.until_missed(name, &mut events) => Ok(()),
        }
    }

    /// Returns when a watch, whose versions are `events`, may have missed a change.
    async fn until_missed(&self, name: &str, events: &mut watch::Receiver<String>) {
        loop {
            if timeout(QUIET, events.changed()).await.is_ok() {
                continue;
            }
            let present = timeout(CHECK_LIMIT, self.get(name)).await.ok().and_then(|read| read.ok()?.value);
            if present.is_none_or(|present| present.version() != *events.borrow()) {
                return;
            }
        }
    }

    async fn follow(&self, name: &str, version: &str, next: impl Fn(Object) -> bool + Send + Sync) -> StepResult<End> {
        let (Leases { connection, path }, seconds, version) = (self, WATCH.as_secs(), encoded(version));
        let query = format!("fieldSelector=metadata.name%3D{name}&resourceVersion={version}&timeoutSeconds={seconds}");
        let mut body = match connection.stream(Verb::Watch, &format!("{path}?watch=true&{query}")).await? {
            Ok(body) => body,
            Err(answer) if answer.status == StatusCode::GONE => return Ok(End::TooOld),
            Err(answer) => return Err(connection.place.refused(Verb::Watch, answer.status, &answer.body)),
        };
        let mut received = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| connection.place.failed(Verb::Watch, &error))?;
            received.extend(frame.into_data().unwrap_or_default());
            while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
                let mut event: serde_json::Map<_, _> = serde_json::from_slice(received.drain(..=end).as_slice())
                    .map_err(|_| connection.place.invalid(Verb::Watch))?;
                let object = event.remove("object").unwrap_or_default();
                match event.get("type").and_then(Value::as_str) {
                    Some("ERROR") if object["code"] == 410 => return Ok(End::TooOld),
                    Some("ERROR") => {
                        return Err(connection.place.refused(Verb::Watch, StatusCode::BAD_GATEWAY, &object));
                    }
                    Some("ADDED" | "MODIFIED") => {}
                    _ => return Ok(End::Other),
                }
                if !Object::new(object).is_some_and(&next) {
                    return Ok(End::Other);
                }
            }
        }
        Ok(End::Other)
    }

    /// Tests a write that stores nothing. A PUT of a missing Lease needs the namespace, `update` and `create`.
    ///
    /// Returns the refusal, which need not concern a reader. The error is a missing namespace.
    pub(crate) async fn try_write(&self, name: &str) -> StepResult<Option<BackendError>> {
        let path = format!("{}?dryRun=All", self.path_of(name));
        match self.connection.call(Verb::Update, &path, Some(&empty_lease(name))).await {
            Ok(answer) if exists(&answer) => Ok(None),
            Ok(answer) if answer.status == StatusCode::NOT_FOUND => self.body(Verb::Update, answer).map(|_| None),
            answer => Ok(answer.and_then(|answer| self.body(Verb::Update, answer)).err()),
        }
    }

    /// Returns whether the user may do this with a Lease. `None`: the server does not say.
    pub(crate) async fn may(&self, verb: Verb, name: &str) -> StepResult<Option<bool>> {
        let namespace = &self.connection.place.namespace;
        let review = json!({ "spec": { "resourceAttributes": {
            "group": "coordination.k8s.io", "resource": "leases", "namespace": namespace, "name": name, "verb": verb.name(),
        } } });
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        Ok(self.connection.call(Verb::Create, path, Some(&review)).await?.body["status"]["allowed"].as_bool())
    }

    fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    fn written(&self, verb: Verb, is_conflict: bool, answer: Answer) -> StepResult<Reply<Write<Object>>> {
        let time = answer.time;
        Ok(Reply::new(
            if is_conflict { Write::Conflict(None) } else { Write::Written(self.object(verb, answer)?) },
            time,
        ))
    }

    fn object(&self, verb: Verb, answer: Answer) -> StepResult<Object> {
        Object::new(self.body(verb, answer)?).ok_or_else(|| self.connection.place.invalid(verb))
    }

    fn body(&self, verb: Verb, Answer { status, body, .. }: Answer) -> StepResult<Value> {
        let is_valid = status.is_success() && body.is_object();
        if is_valid { Ok(body) } else { Err(self.connection.place.refused(verb, status, &body)) }
    }
}

/// The 404 of a proxy says nothing about the Lease.
fn is_missing(answer: &Answer) -> bool {
    answer.status == StatusCode::NOT_FOUND
        && answer.body["reason"] == "NotFound"
        && answer.body["details"]["name"].is_string()
}

fn has_changed(answer: &Answer) -> bool {
    answer.status == StatusCode::CONFLICT || is_missing(answer)
}

/// Whether a write without a version has found a Lease.
fn exists(answer: &Answer) -> bool {
    answer.status == StatusCode::CONFLICT || answer.body["details"]["causes"][0]["field"] == "metadata.resourceVersion"
}

fn encoded(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect()
}
