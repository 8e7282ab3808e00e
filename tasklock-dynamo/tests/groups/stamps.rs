//! The rules of stamps that random worlds reach too seldom, and their cost.

use std::{assert_matches, mem::take, slice, time::Duration};

use serde_json::json;
use tasklock_core::{
    Locker,
    backend::{AcquireReply, Applied, AsyncLock as _, Clock, Mode, RenewReply, Validity, ValueStore as _},
    locks::Once,
};
use tasklock_dynamo::DynamoLock;
use tokio::time::{Instant, sleep};

use crate::{
    cases::{hold, is_granted, is_renewed},
    clocks::Clocks,
    table::{Dates, Fault, KEY, PERMIT, Table, address, request, seconds},
};

const TTL: Duration = Duration::from_secs(30);
const ALMOST_TTL: Duration = Duration::from_millis(29_900);
/// From this time after its last write, a dead holder keeps no process out.
const EXPIRED: Duration = Duration::from_secs(38);
const DAY: Duration = Duration::from_secs(86_400);
/// With this clock, only DynamoDB's time protects a lease.
const BEHIND: Clocks = Clocks { client: -3_600, ..Clocks::RIGHT };

/// Tries the lock in a new process.
async fn is_free(table: &Table) -> bool {
    is_granted(&table.process(Clocks::RIGHT), &request(Mode::Exclusive, TTL)).await
}

async fn connected(table: &Table) -> DynamoLock {
    let client = table.process(Clocks::RIGHT);
    client.check().await.unwrap();
    client
}

fn locker(client: DynamoLock) -> Locker {
    Locker::builder(client).prefix("").renew(tasklock_core::Renew::Off).build().unwrap()
}

fn take_requests(table: &Table) -> usize {
    take(&mut table.network().requests)
}

async fn assert_lasts_one_ttl(table: &Table) {
    sleep(ALMOST_TTL).await;
    assert!(!is_free(table).await, "the lease has ended early");
    sleep(EXPIRED.saturating_sub(ALMOST_TTL)).await;
    assert!(is_free(table).await, "the lease has not ended");
}

#[tokio::test(start_paused = true)]
async fn stamps_cost_no_request_and_a_dead_holder_costs_one() {
    for mode in [Mode::Exclusive, Mode::Shared, PERMIT] {
        let table = Table::new();
        let client = table.process(Clocks::RIGHT);
        let claim = hold(&client, mode, TTL).await;
        for pause in [1_700, 0, 10_000, 0] {
            sleep(Duration::from_millis(pause)).await;
            assert!(is_renewed(&client, &claim).await);
        }
        assert_eq!(take_requests(&table), 5);
        sleep(EXPIRED).await;
        assert!(is_free(&table).await);
        assert_eq!(take_requests(&table), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_and_several_keys_replace_a_dead_holder_at_once() {
    let table = Table::new();
    for is_job in [true, false] {
        hold(&table.process(Clocks::RIGHT), Mode::Exclusive, TTL).await;
        sleep(EXPIRED).await;
        let lock = locker(table.process(Clocks::RIGHT));
        if is_job {
            assert_eq!(lock.once(KEY, DAY).no_wait().run(async {}).await.unwrap(), Once::Ran(()));
        } else {
            assert!(lock.all([KEY, "other"]).acquire_if_free().await.unwrap().is_some());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn take_over_waits_only_for_the_rest_of_a_stamp() {
    let table = Table::new();
    let start = Instant::now();
    hold(&table.process(Clocks::RIGHT), Mode::Exclusive, TTL).await;
    sleep(TTL + seconds(1)).await;
    table.age_purge_time(TTL + seconds(1));
    assert!(locker(connected(&table).await).key(KEY).take_over(true).acquire_if_free().await.unwrap().is_some());
    assert!(start.elapsed() <= EXPIRED, "{:?}", start.elapsed());
}

/// The holder's wall clock stands still, so only DynamoDB's time shows which write is the later one.
#[tokio::test(start_paused = true)]
async fn a_late_renewal_or_downgrade_lowers_no_stamp() {
    for (mode, late_mode) in [(Mode::Exclusive, Mode::Exclusive), (PERMIT, PERMIT), (Mode::Exclusive, Mode::Shared)] {
        let table = Table::new();
        let client = table.process(BEHIND);
        let claim = hold(&client, mode, TTL).await;
        client.inspect(&claim.key).await.unwrap();
        let mut late = claim.clone();
        late.mode = late_mode;
        table.network().next = Some(Fault::Delay);
        client.renew(&[late]).await.remove(0).unwrap_err();
        table.freeze(seconds(20));
        assert!(is_renewed(&client, &claim).await);
        table.deliver(0);
        assert_lasts_one_ttl(&table).await;
    }
}

/// The holder's dates fall back, so both renewals have the same time of DynamoDB.
#[tokio::test(start_paused = true)]
async fn a_late_renewal_and_a_wrong_date_end_no_lease() {
    for mode in [Mode::Exclusive, PERMIT] {
        let table = Table::new();
        let client = table.process(Clocks::RIGHT);
        let claim = hold(&client, mode, TTL).await;
        table.network().dates = Dates::Shifted(-3_600);
        table.network().next = Some(Fault::Repeat);
        assert!(is_renewed(&client, &claim).await);
        sleep(seconds(20)).await;
        assert!(is_renewed(&client, &claim).await);
        table.deliver(0);
        table.network().dates = Dates::Forwarded;
        assert_lasts_one_ttl(&table).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_whose_wall_clock_falls_back_keeps_its_lease() {
    for hides_items in [false, true] {
        let table = Table::new();
        table.network().hides_items = hides_items;
        let client = table.client();
        let claim = hold(&client, Mode::Exclusive, TTL).await;
        let mut write = address();
        write["UpdateExpression"] = "SET holder.wt = holder.wt + :hour".into();
        write["ExpressionAttributeValues"] = json!({":hour": {"N": "3600"}});
        table.write(write).unwrap();
        take_requests(&table);
        for requests in [2 + usize::from(hides_items), 1] {
            assert!(is_renewed(&client, &claim).await);
            assert_eq!(take_requests(&table), requests);
        }
        assert_eq!(table.item()["hb"]["N"], "3");
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_after_a_thaw_or_without_connect_lasts_one_ttl() {
    for is_thawed in [true, false] {
        let table = Table::new();
        let client = if is_thawed { connected(&table).await } else { table.process(Clocks::RIGHT) };
        table.freeze(DAY);
        let _guard = locker(client).acquire_if_free(KEY).await.unwrap().unwrap();
        assert_eq!(take_requests(&table), 2);
        assert_lasts_one_ttl(&table).await;
    }
}

#[tokio::test(start_paused = true)]
async fn several_keys_after_a_thaw_last_one_ttl() {
    let table = Table::new();
    let lock = locker(connected(&table).await);
    table.freeze(DAY);
    let _guards = lock.all([KEY, "other"]).acquire_if_free().await.unwrap().unwrap();
    assert_lasts_one_ttl(&table).await;
}

#[tokio::test(start_paused = true)]
async fn a_minimum_hold_outlasts_a_thawed_process() {
    let table = Table::new();
    let lock = locker(connected(&table).await);
    let guard = lock.key(KEY).ttl(seconds(600)).min_hold(seconds(600)).acquire().await.unwrap();
    drop(guard);
    table.freeze(seconds(60));
    _ = lock.shutdown().await;
    sleep(seconds(599)).await;
    assert!(!is_free(&table).await);
    sleep(seconds(10)).await;
    assert!(is_free(&table).await);
}

/// The reply is so slow that the holder cannot tell whether its stamp was stale.
#[tokio::test(start_paused = true)]
async fn a_lag_shortens_the_validity_or_costs_a_write() {
    for (lag, requests, lasts) in [(8, 1, 30 - 8), (10, 2, 10 + 30)] {
        let table = Table::new();
        let client = table.process(Clocks::RIGHT);
        let claim = hold(&client, Mode::Exclusive, TTL).await;
        table.freeze(seconds(lag));
        table.network().slow = Some(seconds(lag));
        take_requests(&table);
        let sent = Clock::current().now();
        let reply = client.renew(&[claim]).await.remove(0).unwrap();
        let RenewReply::Held { validity: Validity::Until(until), .. } = reply else { panic!("{reply:?}") };
        assert_eq!((take_requests(&table), until.since(sent)), (requests, seconds(lasts)));
    }
}

/// To the holder, this looks like a request that took 8 s to arrive. If it therefore ignored the lag, the lock would
/// have two holders.
#[tokio::test(start_paused = true)]
async fn a_late_reply_after_stopped_clocks_gives_no_second_holder() {
    let table = Table::new();
    let client = table.process(Clocks::RIGHT);
    let claim = hold(&client, Mode::Exclusive, TTL).await;
    table.freeze(seconds(8));
    table.network().slow = Some(seconds(8));
    let reply = client.renew(&[claim]).await.remove(0).unwrap();
    let RenewReply::Held { validity: Validity::Until(until), .. } = reply else { panic!("{reply:?}") };
    let left = until.since(Clock::current().now());
    sleep(left.saturating_sub(TTL / 50)).await;
    assert!(!is_free(&table).await, "two holders");
}

#[tokio::test(start_paused = true)]
async fn a_renewal_whose_second_write_fails_has_an_unknown_outcome() {
    let table = Table::new();
    let client = table.process(Clocks::RIGHT);
    let claim = hold(&client, Mode::Exclusive, TTL).await;
    table.freeze(seconds(20));
    take_requests(&table);
    table.network().throttled = Some(2);
    let error = client.renew(slice::from_ref(&claim)).await.remove(0).unwrap_err();
    assert_eq!(error.applied(), Applied::Unknown, "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_stamp_that_no_date_confirms_ends_no_lease() {
    let table = Table::new();
    let lock = locker(connected(&table).await);
    table.freeze(DAY);
    table.network().dates = Dates::Removed;
    let _guard = lock.acquire(KEY).await.unwrap();
    table.network().dates = Dates::Forwarded;
    sleep(ALMOST_TTL).await;
    assert!(!is_free(&table).await);
}

#[tokio::test(start_paused = true)]
async fn a_late_renewal_does_not_date_a_later_one_without_a_date() {
    let table = Table::new();
    let client = table.process(Clocks::RIGHT);
    let claim = hold(&client, Mode::Exclusive, TTL).await;
    table.network().next = Some(Fault::Repeat);
    assert!(is_renewed(&client, &claim).await);
    sleep(seconds(20)).await;
    table.network().dates = Dates::Removed;
    assert!(is_renewed(&client, &claim).await);
    table.deliver(0);
    table.network().dates = Dates::Forwarded;
    sleep(ALMOST_TTL).await;
    assert!(!is_free(&table).await);
}

#[tokio::test(start_paused = true)]
async fn a_value_or_a_downgrade_after_a_thaw_lasts_one_ttl() {
    for sets_value in [true, false] {
        let table = Table::new();
        let client = table.process(Clocks::RIGHT);
        let mut claim = hold(&client, Mode::Exclusive, TTL).await;
        table.freeze(seconds(20));
        if sets_value {
            assert_ne!(client.update(&claim, "value", TTL.into()).await.unwrap(), RenewReply::NotHeld);
        } else {
            claim.mode = Mode::Shared;
            assert!(is_renewed(&client, &claim).await);
        }
        assert_lasts_one_ttl(&table).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_day_puts_no_stamp_ahead() {
    let table = Table::new();
    let lock = locker(connected(&table).await);
    sleep(DAY).await;
    // The client's clock has run too fast.
    table.network().dates = Dates::Shifted(-120);
    let _guard = lock.acquire(KEY).await.unwrap();
    assert_lasts_one_ttl(&table).await;
}

/// The process is paused just before it sends a request, and its clocks go on.
#[tokio::test(start_paused = true)]
async fn a_pause_within_a_round_trip_puts_no_stamp_far_ahead() {
    let table = Table::new();
    let client = connected(&table).await;
    let wanted = request(Mode::Exclusive, TTL);
    table.network().slow = Some(seconds(240));
    table.network().dates = Dates::Shifted(240);
    client.inspect(&wanted.key).await.unwrap();
    table.network().dates = Dates::Forwarded;
    assert_matches!(client.try_acquire(&wanted).await, Ok(AcquireReply::Granted(_)));
    sleep(EXPIRED + seconds(10)).await;
    assert!(is_free(&table).await);
}
