//! Values that belong to locks, and the list of held locks.

use std::{assert_matches, cell::Cell, collections::HashSet, time::Duration};

use serde_json::json;
use tasklock::{
    LockError, Locker, Ttl, When, backend::Applied, dynamodb::aws_sdk_dynamodb::config::retry::RetryConfig, locks::Once,
};
use tasklock_tests::{
    servers::dynamodb::{Emulator, Fault, Kind},
    soon,
};
use tokio::task::JoinSet;

const MINUTE: Duration = Duration::from_secs(60);
/// The key of the value beside the lock `job`.
const VALUE: &str = "tasklock:job\u{1}value";
const CONFLICT: Fault = Fault::Answer(400, "TransactionConflictException");

#[tokio::test]
async fn concurrent_changes_lose_no_update() {
    let emulator = Emulator::start().await;
    let mut tasks = JoinSet::new();
    for _ in 0..4 {
        let count = Locker::new(emulator.store()).unwrap().value("count");
        tasks.spawn(async move {
            let mut changes = 0;
            while changes < 25 {
                let seen = count.get().await.unwrap();
                let next = seen.as_deref().map_or(0, |seen| seen.parse::<u32>().unwrap()) + 1;
                let unchanged = seen.map_or(When::Absent, When::Equal);
                changes += u32::from(count.set_if(unchanged, next.to_string(), MINUTE).await.unwrap());
            }
        });
    }
    soon("the next step", tasks.join_all()).await;
    let count = Locker::new(emulator.store()).unwrap().value("count");
    assert_eq!(count.get().await.unwrap().as_deref(), Some("100"));
}

/// A retry by the SDK could find another client's later change, and report `false` or write again.
#[tokio::test]
async fn a_lost_reply_is_an_unknown_outcome_although_the_client_retries() {
    let emulator = Emulator::start().await;
    let retries = RetryConfig::standard().with_max_attempts(9).with_max_backoff(Duration::from_millis(1));
    let store = emulator.store_with(retries, Duration::from_secs(3));
    let value = Locker::new(store).unwrap().value("version");
    emulator.proxy().next(Kind::Value, Fault::LoseReply);
    let lost = value.set_if(When::Less(7), "7", MINUTE).await;
    assert_matches!(&lost, Err(LockError::Backend(error)) if error.applied() == Applied::Unknown);
    assert_eq!(emulator.proxy().count(Kind::Value), 1);

    // More often than the backend itself retries.
    (0..6)
        .for_each(|_| emulator.proxy().next(Kind::Value, Fault::Answer(400, "ProvisionedThroughputExceededException")));
    assert!(value.delete_if(When::Equal("7".to_owned())).await.unwrap(), "a rejected write is retried");
}

#[tokio::test]
async fn a_change_that_arrives_twice_reports_success() {
    let emulator = Emulator::start().await;
    let value = Locker::new(emulator.store()).unwrap().value("version");
    emulator.proxy().next(Kind::Value, Fault::Twice);
    assert!(value.set_if(When::Less(7), "7", MINUTE).await.unwrap());
    emulator.proxy().next(Kind::Value, Fault::Twice);
    assert!(value.delete_if(When::Equal("7".to_owned())).await.unwrap());
}

#[tokio::test]
async fn a_conflict_delays_a_change() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    emulator.proxy().next(Kind::Value, CONFLICT);
    lock.value("job").set("new", MINUTE).await.unwrap();
    let guard = lock.acquire("job").await.unwrap();
    emulator.proxy().next(Kind::Many, CONFLICT);
    guard.set_value("half", MINUTE).await.unwrap();
    assert_eq!(lock.value("job").get().await.unwrap().as_deref(), Some("half"));
}

/// Each attempt of the other client writes to the lock's item, and can conflict with the holder's transaction.
#[tokio::test]
async fn a_holder_sets_values_under_contention() {
    let emulator = Emulator::start().await;
    let (here, there) = (Locker::new(emulator.store()).unwrap(), Locker::new(emulator.store()).unwrap());
    let guard = here.acquire("job").await.unwrap();
    let is_writing = Cell::new(true);
    let contend = async {
        while is_writing.get() {
            assert!(there.acquire_if_free("job").await.unwrap().is_none());
        }
    };
    let write = async {
        for step in 0..50 {
            soon("the next step", guard.set_value(step.to_string(), MINUTE)).await.unwrap();
        }
        is_writing.set(false);
    };
    tokio::join!(contend, write);
    assert_eq!(here.value("job").get().await.unwrap().as_deref(), Some("49"));
}

/// The value has an item of its own, because the lock's item is deleted 30 days after its last use.
#[tokio::test]
async fn a_permanent_value_outlives_its_lock() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    let longest = "ü".repeat(2048);
    lock.value("job").set(&*longest, Ttl::Never).await.unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
    emulator.delete("tasklock:job");
    assert_eq!(lock.value("job").get().await.unwrap().as_ref(), Some(&longest));
    // The format is frozen.
    let mut item = serde_json::to_value(emulator.item(VALUE).unwrap()).unwrap();
    assert!(item.as_object_mut().unwrap().remove("rev").is_some());
    let (ends_at, purge_at) = (json!({"N": "253402300799000000"}), json!({"N": "253402300799"}));
    let val = json!({"S": longest});
    assert_eq!(
        item,
        json!({"pk": {"S": VALUE}, "val": val, "ends_at": ends_at, "purge_at": purge_at, "fmt": {"N": "1"}})
    );
}

#[tokio::test]
async fn a_job_runs_once_for_each_tick() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    let job = lock.once("report", std::time::UNIX_EPOCH);
    assert_eq!(job.run(async {}).await.unwrap(), Once::Ran(()));
    assert_eq!(job.run(async {}).await.unwrap(), Once::Done);
}

#[tokio::test]
async fn a_value_of_a_later_version_is_not_changed() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    emulator.put(&json!({"pk": {"S": VALUE}, "fmt": {"N": "2"}}));
    let guard = lock.acquire("job").await.unwrap();
    for error in [
        lock.value("job").get().await.unwrap_err(),
        lock.value("job").set("new", MINUTE).await.unwrap_err(),
        guard.set_value("new", MINUTE).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("has format 2"), "{error}");
    }
    assert_eq!(emulator.item(VALUE).unwrap().len(), 2);
}

#[tokio::test]
async fn a_long_table_is_listed_in_pages() {
    let emulator = Emulator::start().await;
    for number in 0..1200 {
        emulator.put(&json!({"pk": {"S": format!("free:{number}")}, "tok": {"N": "1"}, "hb": {"N": "1"}}));
    }
    let lock = Locker::new(emulator.store()).unwrap();
    let mut guards = Vec::new();
    for number in 0..30 {
        guards.push(lock.acquire(format!("job:{number}")).await.unwrap());
        lock.value(format!("job:{number}")).set("x", MINUTE).await.unwrap();
    }
    let _other = lock.acquire("other").await.unwrap();
    emulator.proxy().reset_counts();
    let (mut scan, mut pages, mut found) = (lock.list("job:"), 0, HashSet::new());
    while let Some(page) = scan.next().await.unwrap() {
        pages += 1;
        found.extend(page.into_iter().map(|(key, _)| key.name().to_owned()));
    }
    assert_eq!(found, guards.iter().map(|guard| guard.key().name().to_owned()).collect());
    assert_eq!(pages, 3, "500 items each");
    // Only the locks that were found are inspected.
    assert_eq!(emulator.proxy().count(Kind::Read), 30);
}

#[tokio::test]
async fn a_list_needs_its_own_right() {
    let emulator = Emulator::start().await;
    emulator.proxy().next(Kind::Scan, Fault::Answer(400, "AccessDeniedException"));
    let error = Locker::new(emulator.store()).unwrap().list("").next().await.unwrap_err();
    assert!(error.to_string().contains("allow dynamodb:Scan"), "{error}");
}

#[tokio::test]
async fn values_take_few_requests() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    let value = lock.value("job");
    value.set("w", MINUTE).await.unwrap();
    assert!(value.set_if(When::Equal("w".into()), "x", MINUTE).await.unwrap());
    let guard = lock.acquire("job").await.unwrap();
    guard.set_value("y", MINUTE).await.unwrap();
    assert_eq!(emulator.proxy().seen(), [Kind::Read, Kind::Value, Kind::Read, Kind::Value, Kind::Acquire, Kind::Many]);
}
