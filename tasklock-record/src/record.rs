//! [`Record`]: all that a store keeps for one key, and its format.

use std::{num::NonZeroU32, time::Duration};

use serde::{Deserialize, Serialize};
use tasklock_core::{
    backend::{BackendError, LeaseId, StepResult},
    inspect::Owner,
};

const FORMAT: u32 = 1;
/// How many earlier write IDs a record keeps. Other processes may write between the two copies of a duplicated write.
const EARLIER_WRITES: usize = 8;
/// The key of the record that checks a store. No user can write a key with a line break.
pub(crate) const PROBE_KEY: &str = "tasklock\nprobe";
/// The key whose value says that a client has swept the store lately.
pub(crate) const SWEEP_MARKER_KEY: &str = "tasklock\nsweep";

/// The holders, the wait queue, the last fencing token and the value of one key. An adapter stores
/// [`encode`](Record::encode).
///
/// The text is one line of JSON, and usually has less than 1 kB. With the most holders and waiters, it has about
/// 200 kB.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    format: u32,
    key: String,
    /// The random ID of the last write.
    pub(crate) write: Id,
    /// The IDs of earlier writes, latest first. A stored record may lack this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<Id>,
    /// The time of the last write. Like all times here, it counts microseconds since 1970.
    pub(crate) written: u64,
    /// The highest token that was granted or reserved.
    pub(crate) token: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) holders: Vec<Lease>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) waiters: Vec<Waiter>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Value>,
}

/// One holder in a [`Record`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lease {
    pub(crate) id: Id,
    pub(crate) owner: Process,
    pub(crate) mode: Sharing,
    pub(crate) kind: Kind,
    pub(crate) token: u64,
    pub(crate) renewals: u64,
    /// In microseconds. `None`: the lease never expires.
    pub(crate) ttl: Option<u64>,
    pub(crate) since: u64,
    pub(crate) expires: Option<u64>,
    /// Whether `expires` comes from the store's clock. Otherwise it is only a hint.
    pub(crate) dated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Confirmed,
    /// A grant that a waiter has not confirmed yet. No task relies on it, so it may be removed at any time.
    Provisional,
    /// The holder is no client of tasklock.
    Foreign,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Sharing {
    Exclusive,
    Shared,
    Permit(NonZeroU32),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Waiter {
    pub(crate) id: Id,
    pub(crate) owner: Process,
    pub(crate) mode: Sharing,
    /// The time of the waiter's last write.
    pub(crate) seen: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Value {
    pub(crate) text: String,
    pub(crate) expires: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    name: String,
    host: String,
    pid: u32,
    application: String,
}

/// 128 bits as hexadecimal text, because many readers of JSON would round the number.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Id(pub(crate) LeaseId);

impl Record {
    /// Returns a record without holder, waiter or value.
    #[must_use]
    pub fn new(key: impl Into<String>) -> Self {
        let holders = Vec::new();
        let waiters = Vec::new();
        let write = Id(LeaseId::fresh());
        Record {
            format: FORMAT,
            key: key.into(),
            write,
            earlier: Vec::new(),
            written: 0,
            token: 0,
            holders,
            waiters,
            value: None,
        }
    }

    /// Returns the whole key, with its prefix.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns a random number that differs for each write. A store without versions can keep it as the version.
    #[must_use]
    pub fn write_id(&self) -> u128 {
        self.write.0.as_u128()
    }

    /// Returns the text to store.
    #[must_use]
    pub fn encode(&self) -> String {
        // Texts, numbers and lists always have a JSON form.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Reads a stored text.
    ///
    /// # Errors
    ///
    /// A fatal error if the text is no record, or has a newer format. The backend then leaves the record as it is.
    pub fn decode(text: &[u8]) -> StepResult<Self> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        // The parser's message may quote the stored text.
        let invalid = |error: serde_json::Error| {
            BackendError::fatal(format!(
                "the store contains data that is not a tasklock record (invalid at column {}): delete it while no process uses this \
                 lock, or choose another prefix",
                error.column()
            ))
        };
        match serde_json::from_slice::<Head>(text).map_err(invalid)?.format {
            FORMAT => serde_json::from_slice(text).map_err(invalid),
            other => Err(BackendError::fatal(format!(
                "the store has a record of format {other}, and this version of tasklock supports only format {FORMAT}: upgrade tasklock"
            ))),
        }
    }

    /// Returns the holders, for a store that shows them in fields of its own.
    #[must_use]
    pub fn holders(&self) -> &[Lease] {
        &self.holders
    }

    /// Removes all holders, because another program has taken the lock since they were written.
    pub fn clear_holders(&mut self) {
        self.holders.clear();
    }

    /// Replaces all holders with a program that is not a tasklock client. `heartbeat` must change with each of that
    /// program's renewals.
    ///
    /// The backend removes this holder after it has seen the same heartbeat for the whole `ttl`. `renewed` is the time
    /// since 1970 of the last renewal, by the holder's clock. It is only a hint for whether waiting that long is
    /// worthwhile.
    pub fn set_foreign_holder(&mut self, name: &str, ttl: Duration, heartbeat: u64, renewed: Duration) {
        self.holders = vec![Lease {
            id: Id(LeaseId::from_u128(0)),
            owner: Process::of(&Owner::recorded(name, "", 0, "")),
            mode: Sharing::Exclusive,
            kind: Kind::Foreign,
            token: 0,
            renewals: heartbeat,
            ttl: Some(micros(ttl)),
            since: 0,
            expires: Some(micros(renewed.saturating_add(ttl))),
            dated: false,
        }];
    }

    /// Adds the ID of the last write to `earlier`. Call this before assigning a new write ID.
    pub(crate) fn remember_write(&mut self) {
        self.earlier.insert(0, self.write);
        self.earlier.truncate(EARLIER_WRITES);
    }

    /// Returns whether this write is known to have taken effect.
    pub(crate) fn includes(&self, write: Id) -> bool {
        self.write == write || self.earlier.contains(&write)
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.holders.is_empty() && self.waiters.is_empty() && self.value.is_none()
    }
}

impl Lease {
    /// Returns the name of the holder's process. Any client of the store can choose any name.
    #[must_use]
    pub fn owner_name(&self) -> &str {
        &self.owner.name
    }

    /// Returns the lease ID.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.id.0
    }

    /// Returns the length of the lease, or `None` if it never expires.
    #[must_use]
    pub fn ttl(&self) -> Option<Duration> {
        self.ttl.map(Duration::from_micros)
    }

    /// Returns whether [`Record::set_foreign_holder`] has made this lease.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        self.kind == Kind::Foreign
    }
}

impl Process {
    /// The maximum number of characters in each text field. Longer texts are truncated to limit a record's size.
    const MAX_TEXT_CHARS: usize = 200;

    pub(crate) fn of(owner: &Owner) -> Self {
        let cut = |text: &str| text.chars().take(Self::MAX_TEXT_CHARS).collect();
        let name = cut(owner.name());
        let host = cut(owner.host());
        let application = cut(owner.application());
        Process { name, host, pid: owner.pid(), application }
    }

    pub(crate) fn owner(&self) -> Owner {
        Owner::recorded(&self.name, &self.host, self.pid, &self.application)
    }
}

impl From<Id> for String {
    fn from(id: Id) -> String {
        id.0.to_string()
    }
}

impl TryFrom<String> for Id {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u128::from_str_radix(&text, 16).map(|number| Id(LeaseId::from_u128(number)))
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Released clients have written such records.
    const FORMAT_1: &str = concat!(
        r#"{"format":1,"key":"tasklock:job","write":"000000000000000000000000000000ff","written":1700000000000000,"#,
        r#""token":1700000000000001,"holders":[{"id":"00000000000000000000000000000001","#,
        r#""owner":{"name":"api@web:7","host":"web","pid":7,"application":"api"},"mode":{"permit":3},"kind":"confirmed","#,
        r#""token":1700000000000001,"renewals":2,"ttl":30000000,"since":1700000000000000,"expires":1700000030000000,"#,
        r#""dated":true}],"waiters":[{"id":"00000000000000000000000000000002","#,
        r#""owner":{"name":"api@web:8","host":"web","pid":8,"application":"api"},"mode":"exclusive","#,
        r#""seen":1700000000000000}],"value":{"text":"done","expires":null}}"#,
    );

    #[test]
    fn format_1_is_frozen() {
        let record = Record::decode(FORMAT_1.as_bytes()).unwrap();
        assert_eq!((record.write_id(), record.holders[0].ttl()), (255, Some(Duration::from_secs(30))));
        assert_eq!(record.encode(), FORMAT_1);
    }

    #[test]
    fn other_texts_are_refused_and_not_quoted() {
        let newer = Record::decode(br#"{"format":2,"holders":"secret"}"#).unwrap_err();
        assert!(newer.to_string().contains("format 2") && !newer.is_retryable(), "{newer}");
        for text in ["", "secret", r#"{"format":"secret"}"#, r#"{"format":1,"key":"k","write":"secret"}"#] {
            let error = Record::decode(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains("not a tasklock record") && !error.contains("secret"), "{error}");
        }
    }
}
