//! What the conformance suite does not ask: the number of requests, dead waiters, the sweep, and odd stores.

use std::{
    mem::take,
    time::{Duration, SystemTime},
};

use futures_util::future::join_all;
use tasklock_core::{
    Locker, Ttl, When,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, Mode, RenewReply, Request},
    inspect::Owner,
    keys::Key,
    testing::{Fault, Faulty, Op},
};
use tokio::time::{Instant, sleep};

use super::store::Memory;
use crate::{Record, RecordLock, RecordOptions, protocol::MAX_WAITERS, record::SWEEP_MARKER_KEY};

const KEY: &str = "job";
const HOUR: Duration = Duration::from_secs(3600);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn client<const WATCHES: bool>(store: &Memory<WATCHES>) -> RecordLock<Memory<WATCHES>> {
    RecordLock::new(store.clone(), RecordOptions::new())
}

fn locker<const WATCHES: bool>(store: &Memory<WATCHES>) -> Locker {
    Locker::builder(client(store)).prefix("").wait(10 * HOUR).build().unwrap()
}

fn request(intent: Intent) -> Request {
    let key = Key::new(KEY).unwrap();
    let now = Clock::current().now();
    Request::new(key, LeaseId::fresh(), Ttl::For(seconds(30)), intent, Owner::this_process(), now)
}

async fn is_granted(lock: &impl AsyncLock, request: &Request) -> bool {
    matches!(lock.try_acquire(request).await.unwrap(), AcquireReply::Granted(_))
}

/// Returns the reads and the writes since the last call.
fn requests<const WATCHES: bool>(store: &Memory<WATCHES>) -> (u32, u32) {
    let mut table = store.table();
    (take(&mut table.reads), take(&mut table.writes))
}

#[tokio::test(start_paused = true)]
async fn a_free_lock_takes_two_requests_with_a_cached_record_and_three_without() {
    let store = Memory::<false>::new();
    let first = locker(&store);
    for (lock, expected) in [(&first, (1, 3)), (&first, (0, 2)), (&locker(&store), (1, 2))] {
        lock.acquire(KEY).await.unwrap().release().await.unwrap();
        assert_eq!(requests(&store), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_steps_of_one_process_share_their_writes() {
    let store = Memory::<false>::new();
    let lock = client(&store);
    let mut readers = [(); 64].map(|()| request(Intent::Wait));
    readers.iter_mut().for_each(|reader| reader.mode = Mode::Shared);
    assert!(join_all(readers.iter().map(|reader| is_granted(&lock, reader))).await.iter().all(|granted| *granted));
    assert_eq!(requests(&store), (1, 2));
    let renewed = lock.renew(&readers.each_ref().map(Claim::of)).await;
    assert!(renewed.iter().all(|reply| matches!(reply, Ok(RenewReply::Held { .. }))));
    assert_eq!(requests(&store), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_writes_once_a_minute_and_keeps_its_position() {
    let store = Memory::<true>::new();
    let holder = locker(&store).key(KEY).ttl(Ttl::Never).renew(tasklock_core::Renew::Off).acquire().await.unwrap();
    let waiter = locker(&store);
    let waiter = tokio::spawn(async move { waiter.acquire(KEY).await.unwrap() });
    sleep(seconds(1)).await;
    requests(&store);
    sleep(HOUR).await;
    let (reads, writes) = requests(&store);
    // The sweep and its marker add a few writes.
    assert!((30..=66).contains(&writes) && reads <= 130, "{reads} reads, {writes} writes");
    let released = Instant::now();
    holder.release().await.unwrap();
    assert!(!is_granted(&client(&store), &request(Intent::Try)).await, "a try has overtaken the waiter");
    drop(waiter.await.unwrap());
    assert!(released.elapsed() < seconds(1), "the watch has not notified the waiter");
}

#[tokio::test(start_paused = true)]
async fn waiters_poll_if_the_store_refuses_a_watch() {
    let store = Memory::<true>::new();
    store.table().refuses_watches = true;
    let holder = locker(&store).acquire(KEY).await.unwrap();
    let waiter = locker(&store);
    let waiter = tokio::spawn(async move { waiter.acquire(KEY).await.unwrap() });
    sleep(seconds(100)).await;
    let released = Instant::now();
    let (reads, _) = requests(&store);
    assert!(reads < 150, "{reads} polls");
    holder.release().await.unwrap();
    drop(waiter.await.unwrap());
    assert!(released.elapsed() < seconds(2));
}

#[tokio::test(start_paused = true)]
async fn one_try_passes_a_dead_holder_and_its_dead_waiters() {
    let store = Memory::<false>::new();
    for _ in 0..6 {
        is_granted(&client(&store), &request(Intent::Wait)).await;
    }
    // The ttl, the margin, five turns, and the rounding of the store's clock.
    sleep(seconds(30 + 5 + 5 * 3 + 2)).await;
    assert!(is_granted(&client(&store), &request(Intent::Try)).await);
}

#[tokio::test(start_paused = true)]
async fn dead_waiters_do_not_pile_up_behind_a_leader() {
    let store = Memory::<false>::new();
    let lock = locker(&store);
    let dead = client(&store);
    let leader = lock.acquire(KEY).await.unwrap();
    join_all((0..2 * MAX_WAITERS).map(async |_| is_granted(&dead, &request(Intent::Wait)).await)).await;
    assert_eq!(store.table().records[KEY].waiters.len(), MAX_WAITERS);
    sleep(seconds(200)).await;
    leader.release().await.unwrap();
    assert!(is_granted(&client(&store), &request(Intent::Try)).await);
}

#[tokio::test(start_paused = true)]
async fn a_foreign_holder_ends_only_by_observation() {
    let store = Memory::<false>::new();
    let mut record = Record::new(KEY);
    record.set_foreign_holder("scheduler-1", seconds(15), 7, Duration::ZERO);
    store.table().records.insert(KEY.to_owned(), record);
    let lock = locker(&store);
    let start = Instant::now();
    let holder = lock.inspect(KEY).await.unwrap().holder.unwrap();
    assert_eq!((holder.owner.name(), holder.overdue, holder.token), ("scheduler-1", true, None));
    // This is how the command tries once.
    let once = Locker::builder(client(&store)).prefix("").take_over(true).wait(Duration::ZERO).build().unwrap();
    drop(once.acquire(KEY).await.unwrap());
    assert!(start.elapsed() >= seconds(15));
}

#[tokio::test(start_paused = true)]
async fn a_grant_that_a_jump_of_the_clock_has_outdated_is_written_again() {
    let store = Memory::<false>::new();
    let lock = locker(&store);
    lock.acquire(KEY).await.unwrap().release().await.unwrap();
    store.table().ahead = HOUR;
    let _guard = lock.acquire(KEY).await.unwrap();
    assert!(!is_granted(&client(&store), &request(Intent::Try)).await, "two holders");
}

#[tokio::test(start_paused = true)]
async fn a_hung_request_stops_no_renewal() {
    let store = Memory::<false>::new();
    let lock = locker(&store);
    let guard = lock.key(KEY).ttl(seconds(9)).acquire().await.unwrap();
    store.table().next_read = HOUR;
    let error = lock.inspect(KEY).await.unwrap_err();
    assert!(guard.is_held(), "after {error}");
}

#[tokio::test(start_paused = true)]
async fn the_sweep_deletes_only_idle_records() {
    let store = Memory::<false>::new();
    let lock = locker(&store);
    for number in 0..20 {
        lock.acquire(format!("idle {number}")).await.unwrap().release().await.unwrap();
    }
    is_granted(&client(&store), &request(Intent::Try)).await;
    lock.value("expired").set("x", seconds(1)).await.unwrap();
    lock.value("value").set("x", Ttl::Never).await.unwrap();
    let _permanent = lock.key("permanent").ttl(Ttl::Never).renew(tasklock_core::Renew::Off).acquire().await.unwrap();
    assert_eq!(client(&store).sweep().await.unwrap(), 0);
    sleep(HOUR + seconds(5)).await;
    // An acquisition starts the sweep.
    lock.acquire("recent").await.unwrap().release().await.unwrap();
    sleep(seconds(1)).await;
    assert_eq!(store.table().records.keys().collect::<Vec<_>>(), ["permanent", "recent", SWEEP_MARKER_KEY, "value"]);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_ignores_conditions_is_found() {
    let store = Memory::<false>::new();
    let clients = [(); 4].map(|()| client(&store));
    assert!(join_all(clients.iter().map(RecordLock::check_conditions)).await.iter().all(Result::is_ok));
    store.table().ignores_conditions = true;
    let error = clients[0].check_conditions().await.unwrap_err();
    assert!(error.to_string().contains("ignores conditional writes") && !error.is_retryable(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn short_commands_sweep_once_an_hour_together() {
    let store = Memory::<false>::new();
    let command = async |key: &str| {
        let lock = locker(&store);
        lock.acquire(key).await.unwrap().release().await.unwrap();
        requests(&store);
        lock.shutdown().await;
        requests(&store)
    };
    store.table().ahead = 1000 * HOUR;
    command("of a wrong clock").await;
    store.table().ahead = Duration::ZERO;
    command("old").await;
    assert_eq!(command("old").await, (1, 0), "a command pays one read if the store is swept");
    sleep(HOUR + seconds(5)).await;
    command("new").await;
    assert_eq!(store.table().records.keys().collect::<Vec<_>>(), ["new", "of a wrong clock", SWEEP_MARKER_KEY]);

    sleep(HOUR + seconds(5)).await;
    let reader = locker(&store);
    reader.inspect("new").await.unwrap();
    reader.shutdown().await;
    assert_eq!(locker(&store).sweep().await.unwrap(), 2, "a reader has swept");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_refuses_every_version_is_named_after_a_few_writes() {
    let store = Memory::<false>::new();
    store.table().refuses_writes = true;
    let checked = client(&store).check_conditions().await.unwrap_err().to_string();
    for error in [checked, locker(&store).acquire(KEY).await.unwrap_err().to_string()] {
        assert!(error.contains("although their condition holds"), "{error}");
    }
    assert!(requests(&store).1 < 20);
}

#[tokio::test(start_paused = true)]
async fn a_record_that_always_changes_first_is_no_silent_store() {
    let store = Memory::<false>::new();
    let rival = async {
        loop {
            store.table().records.insert(KEY.to_owned(), Record::new(KEY));
            sleep(Duration::from_millis(1)).await;
        }
    };
    let lock = client(&store);
    let request = request(Intent::Try);
    let error = tokio::select! { biased; _ = rival => unreachable!(), reply = lock.try_acquire(&request) => reply.unwrap_err() };
    assert!(error.to_string().contains("the store answers, but") && error.is_retryable(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_fleet_checks_a_fast_store_without_long_pauses() {
    fastrand::seed(1);
    let store = Memory::<false>::new();
    let start = Instant::now();
    let clients = [(); 200].map(|()| client(&store));
    assert!(join_all(clients.iter().map(RecordLock::check_conditions)).await.iter().all(Result::is_ok));
    assert!(store.table().records.len() > 1, "no client has lost the shared record");
    assert!(start.elapsed() < seconds(1));
}

#[tokio::test(start_paused = true)]
async fn a_fleet_checks_a_store_that_allows_one_write_a_second() {
    fastrand::seed(1);
    let store = Memory::<false>::new();
    store.table().pace = seconds(1);
    let clients = [(); 10].map(|()| client(&store));
    assert!(join_all(clients.iter().map(RecordLock::check_conditions)).await.iter().all(Result::is_ok));
    store.table().ignores_conditions = true;
    assert!(!clients[0].check_conditions().await.unwrap_err().is_retryable());
}

#[tokio::test(start_paused = true)]
async fn the_record_of_another_key_is_left_alone() {
    let store = Memory::<false>::new();
    store.table().records.insert(KEY.to_owned(), Record::new("other"));
    let error = locker(&store).acquire(KEY).await.unwrap_err();
    assert!(error.to_string().contains(r#"belongs to the lock "other""#), "{error}");
    assert_eq!(requests(&store).1, 0);
}

/// So a role that may only read can still make this call.
#[tokio::test(start_paused = true)]
async fn a_swap_for_the_same_text_writes_nothing() {
    let store = Memory::<false>::new();
    let value = locker(&store).value(KEY);
    value.set("same", Ttl::Never).await.unwrap();
    requests(&store);
    assert!(value.set_if(When::Equal("same".to_owned()), "same", Ttl::Never).await.unwrap());
    assert_eq!(requests(&store), (1, 0));
}

/// Only this write tells the job that its claim is durable.
#[tokio::test(start_paused = true)]
async fn a_claim_in_doubt_is_written_again_although_its_text_is_the_same() {
    let mut writes = Vec::new();
    for reply in [Fault::DelayReply(Duration::ZERO), Fault::LoseReply] {
        let store = Memory::<false>::new();
        let (backend, faults) = Faulty::new(client(&store));
        let lock = Locker::new(backend).unwrap();
        let due = SystemTime::now() - HOUR;
        _ = lock.once(KEY, due - HOUR).run(async {}).await.unwrap();
        requests(&store);
        // The status precedes the claim.
        faults.skip(Op::Change, 1);
        faults.next(Op::Change, reply);
        _ = lock.once(KEY, due).at_most_once().run(async { writes.push(requests(&store).1) }).await.unwrap();
    }
    assert_eq!(writes[1], writes[0] + 1);
}
