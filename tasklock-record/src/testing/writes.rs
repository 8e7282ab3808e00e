//! What an adapter and its store must do, request by request.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};
use tasklock_core::{
    backend::{LeaseId, StepResult},
    inspect::Owner,
};
use tokio::sync::watch;

use crate::{
    protocol::{MAX_HOLDERS, MAX_WAITERS},
    record::{Id, Kind, Lease, Process, Record, Sharing, Value, Waiter},
    store::{RecordStore, Reply, Stored, Write},
};

const RACERS: usize = 8;
const ROUNDS: usize = 5;

pub(super) async fn only_the_present_version_is_replaced<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    let here = make().await;
    let there = make().await;
    assert!(read(&here, key).await.is_none(), "a new key has a record");
    let first = Record::new(key);
    let second = Record::new(key);
    let created = written(here.create(&first).await).expect("a create of a new key has met a conflict");
    assert!(written(there.create(&second).await).is_none(), "a second create has succeeded");
    let seen = read(&there, key).await.expect("another client misses the record");
    assert_eq!(seen.record, first, "another client reads another record");
    let replaced = written(there.replace(&second, &seen.version).await).expect("the version of a read was refused");
    match here.replace(&Record::new(key), &created).await.expect("an answer").value {
        Write::Written(_) => panic!("a write with an old version has succeeded"),
        Write::Conflict(present) => {
            assert!(present.is_none_or(|it| it.record == second), "a conflict shows an old record")
        }
    }
    assert_eq!(read(&here, key).await.map(|stored| stored.record), Some(second), "a read is stale");
    assert!(written(there.replace(&Record::new(key), &replaced).await).is_some(), "the version of a write was refused");
}

pub(super) async fn one_of_several_writers_wins<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    let clients = join_all((0..RACERS).map(|_| make())).await;
    for round in 0..ROUNDS {
        let key = format!("{key} {round}");
        let creates =
            join_all(clients.iter().map(async |client| written(client.create(&Record::new(&key)).await))).await;
        let [version] = &creates.into_iter().flatten().collect::<Vec<_>>()[..] else {
            panic!("not exactly one of {RACERS} creates has succeeded")
        };
        let replace = async |client: &S| written(client.replace(&Record::new(&key), version).await);
        let winners = join_all(clients.iter().map(replace)).await.into_iter().flatten().count();
        assert_eq!(winners, 1, "the winners among {RACERS} writes with one version");
    }
}

pub(super) async fn keys_are_distinct_and_listed<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    let store = make().await;
    let long = "ü".repeat((1199 - key.len()) / 2);
    let ends = ["", "a", "A", "á", "a ", "a/", "a/b", "a\\b", "a\nb", "%", "_", "'", "\"", "..", "😀", &long];
    let keys: BTreeSet<String> = ends.iter().map(|end| format!("{key}%{end}")).collect();
    for key in &keys {
        assert!(written(store.create(&Record::new(key)).await).is_some(), "{key:?} has the record of another key");
    }
    for prefix in [format!("{key}%"), format!("{key}%a"), format!("{key}%{long}")] {
        let mut listed = BTreeSet::new();
        let mut from = None;
        loop {
            let page = store.list(&prefix, from.as_deref()).await.expect("a list");
            listed.extend(page.records.iter().map(|record| record.key().to_owned()));
            from = page.next;
            if from.is_none() {
                break;
            }
        }
        let missing: Vec<_> = keys.difference(&listed).filter(|key| key.starts_with(&prefix)).collect();
        assert!(missing.is_empty(), "the list of {prefix:?} lacks {missing:?}");
    }
}

pub(super) async fn the_largest_record_fits<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    let store = make().await;
    let mut record = Record::new(key);
    let time = 1_800_000_000_000_000;
    let version = written(store.create(&Record::new(key)).await).expect("a new key");
    let owner = Process::of(&Owner::recorded("n".repeat(80), "h".repeat(63), 4_000_000, "a".repeat(16)));
    let id = || Id(LeaseId::fresh());
    let mode = Sharing::Shared;
    let lease = |_| Lease {
        id: id(),
        owner: owner.clone(),
        mode,
        kind: Kind::Confirmed,
        token: time,
        renewals: 1_000_000,
        ttl: Some(30_000_000),
        since: time,
        expires: Some(time),
        dated: true,
    };
    record.holders = (0..MAX_HOLDERS).map(lease).collect();
    record.waiters = (0..MAX_WAITERS).map(|_| Waiter { id: id(), owner: owner.clone(), mode, seen: time }).collect();
    record.value = Some(Value { text: "\0'\"😀".repeat(585), expires: None });
    let version = written(store.replace(&record, &version).await).expect("an unchanged record");
    assert!(
        read(&store, key).await.is_some_and(|stored| stored.record == record),
        "the store has changed a large record"
    );
    written(store.replace(&Record::new(key), &version).await).expect("an unchanged record");
}

pub(super) async fn deletes_are_conditional<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    if !S::DELETES {
        return;
    }
    let here = make().await;
    let there = make().await;
    let has_time = here.read(key).await.expect("a read").time.or(here.time().await.expect("the time")).is_some();
    assert!(has_time, "a store that deletes must report its time, also for a missing record");
    let old = written(here.create(&Record::new(key)).await).expect("a new key");
    let present = written(here.replace(&Record::new(key), &old).await).expect("an unchanged record");
    assert!(!there.delete(key, &old).await.expect("an answer"), "a delete with an old version has succeeded");
    assert!(there.delete(key, &present).await.expect("an answer"), "a delete with the present version has failed");
    assert!(!there.delete(key, &present).await.expect("an answer"), "a missing record was deleted");
    assert!(written(here.replace(&Record::new(key), &present).await).is_none(), "a missing record was replaced");
    assert!(read(&here, key).await.is_none(), "a deleted record is still there");
    for round in 0..ROUNDS {
        let key = format!("{key} {round}");
        let version = written(here.create(&Record::new(&key)).await).expect("a new key");
        let record = Record::new(&key);
        let (deleted, replaced) = join(here.delete(&key, &version), there.replace(&record, &version)).await;
        assert_ne!(deleted.expect("an answer"), written(replaced).is_some(), "a delete and a write with one version");
    }
    written(here.create(&Record::new(key)).await).expect("a deleted key");
    for version in [old, present] {
        let replaced = written(here.replace(&Record::new(key), &version).await);
        assert!(replaced.is_none(), "a version from before the deletion is valid again");
    }
}

pub(super) async fn a_watch_shows_the_last_state<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    if !S::WATCHES {
        return;
    }
    let here = make().await;
    let there = make().await;
    let since = written(here.create(&Record::new(key)).await).expect("a new key");
    // This write comes before the watch begins.
    let mut last = Record::new(key);
    written(there.replace(&last, &since).await).expect("an unchanged record");
    let (sender, mut seen) = watch::channel::<Option<Stored<S::Version>>>(None);
    let writes = async {
        for _ in 0..ROUNDS {
            let is_last = |stored: &Option<Stored<_>>| stored.as_ref().is_some_and(|stored| stored.record == last);
            let stored = seen.wait_for(is_last).await.ok().and_then(|stored| stored.clone()).expect("a state");
            last = Record::new(key);
            written(there.replace(&last, &stored.version).await).expect("the version of a watch was refused");
        }
    };
    let changed = |stored| drop(sender.send_replace(Some(stored)));
    tokio::select! {
        () = writes => {}
        ended = here.watch(key, &since, &changed) => panic!("the watch has ended without a reason: {ended:?}"),
    }
}

pub(super) async fn read<S: RecordStore>(store: &S, key: &str) -> Option<Stored<S::Version>> {
    store.read(key).await.expect("a read").value
}

/// Returns the new version, or `None` after a conflict.
pub(super) fn written<V>(reply: StepResult<Reply<Write<V>>>) -> Option<V> {
    match reply.expect("an answer to a write").value {
        Write::Written(version) => Some(version),
        Write::Conflict(_) => None,
    }
}
