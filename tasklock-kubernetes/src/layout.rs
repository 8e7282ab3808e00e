//! Names of Leases, and how a Lease holds a record. All of this is part of format 1.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use serde_json::{Value, json};
use tasklock_core::backend::{BackendError, StepResult};
use tasklock_record::{Lease, Record, Stored, name_of};

const ANNOTATION: &str = "tasklock/record";
pub(crate) const LABEL: &str = "tasklock/name";
const HASHED: &str = "hashed";
const EXACT: &str = "exact";
/// The lease duration to assume for a foreign holder that states none. Kubernetes' own components use this default.
const DEFAULT_DURATION_SECONDS: u64 = 15;

/// Finds the Lease of a key.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) exact: Vec<String>,
}

impl Names {
    pub(crate) fn of(&self, key: &str) -> String {
        self.exact_of(key).map_or_else(|| name_of(key), str::to_owned)
    }

    fn exact_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        let name = key.split_once(':').map_or(key, |(_prefix, name)| name);
        self.exact.iter().any(|exact| exact == name).then_some(name)
    }

    /// Returns the Lease to write. `before` is `None` for a new Lease.
    pub(crate) fn lease(&self, record: &Record, before: Option<&Object>, now: Timestamp) -> StepResult<Value> {
        let key = record.key();
        let mut lease = before.map_or_else(|| empty_lease(&self.of(key)), |before| Value::clone(&before.0));
        lease["metadata"]["annotations"][ANNOTATION] = record.encode().into();
        lease["metadata"]["labels"][LABEL] = self.exact_of(key).map_or(HASHED, |_| EXACT).into();
        // The server keeps this field if a write lacks it.
        lease["metadata"]["managedFields"] = Value::Null;
        let before = before.map(|before| before.record(key)).transpose()?;
        // Update the spec only if the holders have changed. client-go treats every change of the spec as a renewal, so
        // a waiter's write must not touch the spec.
        let holders = record.holders();
        if before.as_ref().map_or(&[][..], Record::holders) != holders && !holders.iter().any(Lease::is_foreign) {
            write_holders_to_spec(&mut lease["spec"], holders, now);
        }
        Ok(lease)
    }
}

pub(crate) fn empty_lease(name: &str) -> Value {
    json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": name }, "spec": {} })
}

fn write_holders_to_spec(spec: &mut Value, holders: &[Lease], now: Timestamp) {
    let identity = Value::from(identity(holders));
    let now = format!("{now:.6}");
    if !holders.is_empty() {
        let most = u64::from(i32::MAX.unsigned_abs());
        let seconds = |ttl: Duration| ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0) + 1;
        let longest = holders.iter().map(|holder| holder.ttl().map_or(most, seconds).min(most)).max();
        spec["leaseDurationSeconds"] = longest.into();
        spec["renewTime"] = now.as_str().into();
        if spec["holderIdentity"] != identity {
            spec["acquireTime"] = now.into();
            spec["leaseTransitions"] =
                spec["leaseTransitions"].as_u64().map_or(0, |count| count.min(most - 1) + 1).into();
        }
    }
    spec["holderIdentity"] = identity;
}

/// Returns the `holderIdentity` for the first holder, unless that holder is foreign. It includes the lease ID, so that
/// no other program has the same identity.
fn identity(holders: &[Lease]) -> Option<String> {
    holders.first().filter(|first| !first.is_foreign()).map(|first| format!("{}_{}", first.owner_name(), first.id()))
}

/// A Lease as the API server has sent it. It stays JSON, so that a write keeps the fields of newer versions of
/// Kubernetes.
#[derive(Clone, Debug)]
pub struct Object(Arc<Value>);

impl Object {
    /// Returns `None` unless the value is a stored Lease.
    pub(crate) fn new(lease: Value) -> Option<Self> {
        let is_map = |field: &Value| field.is_null() || field.is_object();
        let metadata = &lease["metadata"];
        let spec = &lease["spec"];
        let is_valid = ["name", "uid", "resourceVersion"].iter().all(|field| metadata[field].is_string())
            && [&metadata["annotations"], &metadata["labels"], spec].into_iter().all(is_map);
        is_valid.then(|| Object(Arc::new(lease)))
    }

    pub(crate) fn uid(&self) -> &str {
        self.metadata("uid")
    }

    pub(crate) fn version(&self) -> &str {
        self.metadata("resourceVersion")
    }

    fn metadata(&self, field: &str) -> &str {
        self.0["metadata"][field].as_str().unwrap_or_default()
    }

    /// Returns whether tasklock may delete this Lease. A Lease with an exact name is kept, because another program may
    /// need it.
    pub(crate) fn may_be_deleted(&self) -> bool {
        self.0["metadata"]["labels"][LABEL] == HASHED
    }

    pub(crate) fn into_stored(self, key: &str) -> StepResult<Stored<Self>> {
        Ok(Stored::new(self.record(key)?, self))
    }

    /// Returns the record of any key, if the Lease has a valid one.
    pub(crate) fn listed_record(&self) -> Option<Record> {
        Some(self.with_holder_from_spec(self.annotation()?.ok()?))
    }

    fn record(&self, key: &str) -> StepResult<Record> {
        let name = self.metadata("name");
        let invalid = |error| BackendError::fatal(format!("kubernetes: the Lease `{name}`: {error}"));
        let record = self.annotation().unwrap_or_else(|| Ok(Record::new(key))).map_err(invalid)?;
        if record.key() != key {
            let other = record.key();
            return Err(BackendError::fatal(format!(
                "kubernetes: the Lease `{name}` belongs to the key {other:?}, so {key:?} cannot use it: use one prefix in all \
                 processes, or remove the annotation `{ANNOTATION}` while no process uses this lock"
            )));
        }
        Ok(self.with_holder_from_spec(record))
    }

    fn annotation(&self) -> Option<StepResult<Record>> {
        self.0["metadata"]["annotations"][ANNOTATION].as_str().map(|text| Record::decode(text.as_bytes()))
    }

    /// Makes the record's holders agree with the spec. Other programs write only the spec, so the spec takes
    /// precedence.
    fn with_holder_from_spec(&self, mut record: Record) -> Record {
        let spec = &self.0["spec"];
        match spec["holderIdentity"].as_str().filter(|name| !name.is_empty()) {
            None => record.clear_holders(),
            Some(name) if identity(record.holders()).as_deref() == Some(name) => {}
            Some(name) => {
                let ttl =
                    Duration::from_secs(spec["leaseDurationSeconds"].as_u64().unwrap_or(DEFAULT_DURATION_SECONDS));
                let renewed = spec["renewTime"].as_str().and_then(|time| since_1970(time.parse().ok()?));
                // The hash need not be stable across Rust versions, because each read computes it again.
                let mut heartbeat = DefaultHasher::new();
                spec.to_string().hash(&mut heartbeat);
                record.set_foreign_holder(name, ttl, heartbeat.finish(), renewed.unwrap_or_default());
            }
        }
        record
    }
}

pub(crate) fn since_1970(time: Timestamp) -> Option<Duration> {
    time.as_duration().try_into().ok()
}

pub(crate) fn is_namespace(name: &str) -> bool {
    name.len() <= 63 && is_label(name)
}

pub(crate) fn is_lease_name(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(is_label)
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    !text.is_empty() && text.bytes().all(is_allowed) && !text.starts_with('-') && !text.ends_with('-')
}

/// Reads the bytes as a Lease, and writes its record back: with its holders, and as a Lease that was free.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    let Some(object) = serde_json::from_slice(bytes).ok().and_then(Object::new) else { return };
    let Ok(record) = object.record("key") else { return };
    let names = Names { exact: Vec::new() };
    let written = names.lease(&record, Some(&object), Timestamp::UNIX_EPOCH).ok().and_then(Object::new);
    assert_eq!(written.and_then(|written| written.record("key").ok()), Some(record));
    if let Some(Ok(stated)) = object.annotation() {
        _ = names.lease(&stated, Some(&object), Timestamp::UNIX_EPOCH);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_700_000_000, 0);
    const LATER: Timestamp = Timestamp::constant(1_700_000_009, 5_000);
    const NAMES: Names = Names { exact: Vec::new() };

    /// A record with one reader for each ttl, in microseconds.
    fn record(ttls: &[Option<u64>], renewals: u64) -> Record {
        let holder = |(id, ttl): (u32, _)| {
            json!({
                "id": id.to_string(), "owner": { "name": "api", "host": "", "pid": 1, "application": "" }, "mode": "shared",
                "kind": "confirmed", "token": 1, "renewals": renewals, "ttl": ttl, "since": 0, "expires": null, "dated": true,
            })
        };
        let holders: Vec<_> = (1..).zip(ttls).map(holder).collect();
        let record = json!({ "format": 1, "key": "abc", "write": "1", "written": 0, "token": 1, "holders": holders });
        Record::decode(record.to_string().as_bytes()).unwrap()
    }

    fn stored(mut lease: Value) -> Object {
        (lease["metadata"]["uid"], lease["metadata"]["resourceVersion"]) = ("u".into(), "7".into());
        Object::new(lease).unwrap()
    }

    #[test]
    fn the_count_of_transitions_stops_at_its_limit() {
        let mut lease = empty_lease("abc");
        lease["spec"]["leaseTransitions"] = u64::MAX.into();
        let taken = NAMES.lease(&record(&[None], 0), Some(&stored(lease)), NOW).unwrap();
        assert_eq!(taken["spec"]["leaseTransitions"], i32::MAX);
    }

    #[test]
    fn format_1_is_frozen() {
        let record = record(&[Some(2_000_000), Some(3_000_001)], 0);
        let lease = NAMES.lease(&record, None, NOW).unwrap();
        let metadata = json!({
            "name": "abc-ba7816bf8f01cfea414140de5dae2223", "managedFields": null,
            "labels": { "tasklock/name": "hashed" }, "annotations": { "tasklock/record": record.encode() },
        });
        let spec = json!({
            "holderIdentity": "api_00000000000000000000000000000001", "leaseDurationSeconds": 5, "leaseTransitions": 0,
            "acquireTime": "2023-11-14T22:13:20.000000Z", "renewTime": "2023-11-14T22:13:20.000000Z",
        });
        assert_eq!((&lease["metadata"], &lease["spec"]), (&metadata, &spec));
        assert_eq!(stored(lease).record("abc").unwrap(), record);
    }

    #[test]
    fn only_a_change_of_the_holders_changes_the_spec() {
        let before = stored(NAMES.lease(&record(&[None], 0), None, NOW).unwrap());
        let spec = |record| NAMES.lease(&record, Some(&before), LATER).unwrap()["spec"].take();
        let mut expected = before.0["spec"].clone();
        assert_eq!(expected["leaseDurationSeconds"], i32::MAX);
        assert_eq!(spec(record(&[None], 0)), expected);
        expected["renewTime"] = "2023-11-14T22:13:29.000005Z".into();
        assert_eq!(spec(record(&[None], 1)), expected);
        assert!(spec(record(&[], 0))["holderIdentity"].is_null());
    }

    #[test]
    fn the_spec_overrides_the_record() {
        let with = |field: &str, value: &str, mut lease: Value| {
            lease["spec"][field] = value.into();
            stored(lease)
        };
        let ours = NAMES.lease(&record(&[Some(1)], 0), None, NOW).unwrap();
        let taken = with("holderIdentity", "go", ours);
        let read = taken.record("abc").unwrap();
        assert_matches!(read.holders(), [holder] if holder.is_foreign() && holder.owner_name() == "go");
        // A waiter writes, and the foreign holder then renews or releases.
        let written = NAMES.lease(&read, Some(&taken), LATER).unwrap();
        assert_eq!(written["spec"], taken.0["spec"]);
        assert_eq!(stored(written.clone()).record("abc").unwrap(), read);
        assert_ne!(with("renewTime", "2023-11-14T22:13:20.000001Z", written.clone()).record("abc").unwrap(), read);
        assert_eq!(with("holderIdentity", "", written).record("abc").unwrap().holders(), []);
    }

    #[test]
    fn only_the_lock_itself_has_the_exact_name() {
        let names = Names { exact: vec!["job".to_owned()] };
        assert_eq!([names.of("job"), names.of("shop:job")], ["job", "job"]);
        for key in ["shop:Job", "shop:job\nvalue", "shop:a:job", "job:"] {
            assert_eq!(names.of(key), name_of(key));
        }
    }
}
