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
    connection::{BufferedResponse, Connection},
    error::Verb,
    layout::{LABEL, Object, empty_lease},
};

const PAGE_SIZE: u32 = 200;
/// The timeout after which the server ends a watch. If a watch lasts longer, its connection is dead.
const WATCH_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a watch may have no event before a read checks it. A watch on a dead connection looks like a Lease that
/// does not change.
const WATCH_CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// The time limit for the read that checks a watch. If the read takes longer, its connection may be dead, too.
const WATCH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Leases {
    pub(crate) connection: Connection,
    path: String,
}

/// Why a watch has ended.
#[derive(PartialEq, Eq)]
enum WatchEnd {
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
        self.written(Verb::Create, already_exists(&answer), answer)
    }

    /// Replaces a Lease unless it has changed. `lease` must have the `uid` and the `resourceVersion` that were read.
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
        let label = encoded(LABEL);
        let from = encoded(from.unwrap_or_default());
        let path = format!("{}?labelSelector={label}&limit={PAGE_SIZE}&continue={from}", self.path);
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
            if self.follow(name, since.version(), &next).await? == WatchEnd::TooOld
                && self.get(name).await?.value.is_some_and(|present| present.version() == since.version())
            {
                self.follow(name, "", &next).await?;
            }
            Ok(())
        };
        tokio::select! {
            ended = timeout(WATCH_TIMEOUT + Duration::from_secs(10), watching) => ended.unwrap_or(Ok(())),
            () = self.wait_for_missed_change(name, &mut events) => Ok(()),
        }
    }

    /// Returns as soon as a watch may have missed a change. `events` carries the last version that the watch has seen.
    async fn wait_for_missed_change(&self, name: &str, events: &mut watch::Receiver<String>) {
        loop {
            if timeout(WATCH_CHECK_INTERVAL, events.changed()).await.is_ok() {
                continue;
            }
            let present = timeout(WATCH_CHECK_TIMEOUT, self.get(name)).await.ok().and_then(|read| read.ok()?.value);
            if present.is_none_or(|present| present.version() != *events.borrow()) {
                return;
            }
        }
    }

    async fn follow(
        &self,
        name: &str,
        version: &str,
        next: impl Fn(Object) -> bool + Send + Sync,
    ) -> StepResult<WatchEnd> {
        let Leases { connection, path } = self;
        let seconds = WATCH_TIMEOUT.as_secs();
        let version = encoded(version);
        let query = format!("fieldSelector=metadata.name%3D{name}&resourceVersion={version}&timeoutSeconds={seconds}");
        let mut body = match connection.stream(Verb::Watch, &format!("{path}?watch=true&{query}")).await? {
            Ok(body) => body,
            Err(answer) if answer.status == StatusCode::GONE => return Ok(WatchEnd::TooOld),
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
                    Some("ERROR") if object["code"] == 410 => return Ok(WatchEnd::TooOld),
                    Some("ERROR") => {
                        return Err(connection.place.refused(Verb::Watch, StatusCode::BAD_GATEWAY, &object));
                    }
                    Some("ADDED" | "MODIFIED") => {}
                    _ => return Ok(WatchEnd::Other),
                }
                if !Object::new(object).is_some_and(&next) {
                    return Ok(WatchEnd::Other);
                }
            }
        }
        Ok(WatchEnd::Other)
    }

    /// Checks write access with a dry run. A PUT of a missing Lease needs the namespace, and the `update` and `create`
    /// permissions.
    ///
    /// Fails only if the namespace is missing. Any other failure is returned as `Some`, because it need not affect a
    /// client that only reads.
    pub(crate) async fn try_write(&self, name: &str) -> StepResult<Option<BackendError>> {
        let path = format!("{}?dryRun=All", self.path_of(name));
        match self.connection.call(Verb::Update, &path, Some(&empty_lease(name))).await {
            Ok(answer) if already_exists(&answer) => Ok(None),
            Ok(answer) if answer.status == StatusCode::NOT_FOUND => self.body(Verb::Update, answer).map(|_| None),
            answer => Ok(answer.and_then(|answer| self.body(Verb::Update, answer)).err()),
        }
    }

    /// Returns whether the user may do this with a Lease. `None`: the server does not say.
    pub(crate) async fn is_allowed(&self, verb: Verb, name: &str) -> StepResult<Option<bool>> {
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

    fn written(&self, verb: Verb, is_conflict: bool, answer: BufferedResponse) -> StepResult<Reply<Write<Object>>> {
        let time = answer.time;
        Ok(Reply::new(
            if is_conflict { Write::Conflict(None) } else { Write::Written(self.object(verb, answer)?) },
            time,
        ))
    }

    fn object(&self, verb: Verb, answer: BufferedResponse) -> StepResult<Object> {
        Object::new(self.body(verb, answer)?).ok_or_else(|| self.connection.place.invalid(verb))
    }

    fn body(&self, verb: Verb, BufferedResponse { status, body, .. }: BufferedResponse) -> StepResult<Value> {
        let is_valid = status.is_success() && body.is_object();
        if is_valid { Ok(body) } else { Err(self.connection.place.refused(verb, status, &body)) }
    }
}

/// Returns whether the API server reports that the Lease does not exist. A 404 from a proxy does not count.
fn is_missing(answer: &BufferedResponse) -> bool {
    answer.status == StatusCode::NOT_FOUND
        && answer.body["reason"] == "NotFound"
        && answer.body["details"]["name"].is_string()
}

fn has_changed(answer: &BufferedResponse) -> bool {
    answer.status == StatusCode::CONFLICT || is_missing(answer)
}

/// Whether a write without a version has found a Lease.
fn already_exists(answer: &BufferedResponse) -> bool {
    answer.status == StatusCode::CONFLICT || answer.body["details"]["causes"][0]["field"] == "metadata.resourceVersion"
}

fn encoded(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect()
}
