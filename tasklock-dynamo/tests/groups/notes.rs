//! The rules of notes, and their cost. Each attempt comes from a new process, and finds leases without stamps.

use std::{num::NonZeroU32, time::Duration};

use tasklock_core::{
    Locker, Ttl,
    backend::{AcquireAll as _, AcquireAllReply, AsyncLock as _, Claim, Intent, LeaseId, Mode},
    keys::Key,
};
use tokio::time::{Instant, sleep};

use crate::{
    cases::{hold, is_granted, is_renewed, members},
    clocks::Clocks,
    released::Released,
    table::{Fault, KEY, PERMIT, Table, request, seconds},
};

const TTL: Duration = Duration::from_secs(30);
/// With this clock, a member always seems silent. Only the header `Date` protects its lease.
const BEHIND: Clocks = Clocks { client: -3_600, ..Clocks::RIGHT };

/// Tries the lock in a new process, and releases it at once.
async fn run(table: &Table, clocks: Clocks, mode: Mode) -> bool {
    table.remove_stamps();
    let client = table.process(clocks);
    let request = request(mode, TTL);
    let is_granted = is_granted(&client, &request).await;
    if is_granted {
        client.release(&Claim::of(&request)).await.unwrap();
    }
    is_granted
}

async fn die_holding(table: &Table, mode: Mode, count: usize) {
    let client = table.process(Clocks::RIGHT);
    for _ in 0..count {
        hold(&client, mode, TTL).await;
    }
    table.remove_stamps();
}

/// Lets a process write notes at the earliest time that the manual states, and waits until they have ended.
async fn note_and_wait(table: &Table, mode: Mode) {
    sleep(TTL / 2 + seconds(2)).await;
    run(table, Clocks::RIGHT, mode).await;
    sleep(TTL + seconds(8)).await;
}

fn notes(table: &Table) -> usize {
    table.item().to_string().matches(r#""nt""#).count()
}

fn take_requests(table: &Table) -> usize {
    std::mem::take(&mut table.network().requests)
}

#[tokio::test(start_paused = true)]
async fn processes_that_get_a_permit_free_the_dead_ones() {
    let table = Table::new();
    let permit = Mode::Permit { of: NonZeroU32::new(3).unwrap() };
    die_holding(&table, permit, 2).await;
    note_and_wait(&table, permit).await;
    assert!(run(&table, Clocks::RIGHT, permit).await);
    assert_eq!((table.item().get("own"), notes(&table)), (None, 0));
}

#[tokio::test(start_paused = true)]
async fn a_writer_follows_a_hundred_dead_readers() {
    let table = Table::new();
    die_holding(&table, Mode::Shared, 100).await;
    take_requests(&table);
    note_and_wait(&table, Mode::Exclusive).await;
    assert_eq!(take_requests(&table), 1 + 4);
    assert!(run(&table, Clocks::RIGHT, Mode::Exclusive).await);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_follows_dead_readers() {
    let table = Table::new();
    die_holding(&table, Mode::Shared, 2).await;
    let mut requests = [request(Mode::Exclusive, TTL), request(Mode::Exclusive, TTL)];
    requests[1].key = Key::new("other").unwrap();
    let mut held = requests[1].clone();
    held.lease_id = LeaseId::fresh();
    let attempt = async || table.process(Clocks::RIGHT).try_acquire_all(&requests).await.unwrap();
    sleep(TTL).await;
    assert!(matches!(attempt().await, AcquireAllReply::Busy(_)));
    sleep(TTL + seconds(8)).await;

    let other = table.client();
    assert!(is_granted(&other, &held).await);
    let AcquireAllReply::Busy(busy) = attempt().await else { panic!("a held lock was granted") };
    assert!(matches!(busy[..], [(1, _)]), "the reply must name the held lock: {busy:?}");
    other.release(&Claim::of(&held)).await.unwrap();
    assert!(matches!(attempt().await, AcquireAllReply::Granted(_)));
}

#[tokio::test(start_paused = true)]
async fn a_member_that_never_expires_stays_beside_a_dead_one() {
    let table = Table::new();
    let client = table.process(BEHIND);
    let permanent = hold(&client, PERMIT, Ttl::Never).await;
    die_holding(&table, PERMIT, 1).await;
    note_and_wait(&table, PERMIT).await;
    assert!(run(&table, Clocks::RIGHT, PERMIT).await);
    assert_eq!((members(&table), notes(&table)), (1, 0));
    assert!(is_renewed(&client, &permanent).await);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_cancels_a_note() {
    let table = Table::new();
    let client = table.process(BEHIND);
    let claim = hold(&client, Mode::Shared, TTL).await;
    for _ in 0..4 {
        assert!(!run(&table, Clocks::RIGHT, Mode::Exclusive).await);
        assert_eq!(notes(&table), 1);
        sleep(TTL - seconds(1)).await;
        assert!(is_renewed(&client, &claim).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_note_spares_a_member_that_has_joined_again() {
    let table = Table::new();
    let client = table.process(BEHIND);
    let wanted = request(Mode::Shared, TTL);
    assert!(is_granted(&client, &wanted).await);
    let mut poll = request(PERMIT, TTL);
    poll.intent = Intent::Poll { attempt: 1 };
    table.network().next = Some(Fault::Delay);
    assert!(!is_granted(&table.process(Clocks::RIGHT), &poll).await, "a lost note must not fail the attempt");
    client.release(&Claim::of(&wanted)).await.unwrap();
    sleep(TTL * 2).await;
    assert!(is_granted(&client, &wanted).await);
    table.deliver(0);
    assert!(!run(&table, Clocks::RIGHT, Mode::Exclusive).await);
}

/// The server reads its clock long before it reads the item. Meanwhile, the member renews its lease.
#[tokio::test(start_paused = true)]
async fn a_note_allows_for_a_slow_request() {
    let table = Table::new();
    let client = table.process(BEHIND);
    let claim = hold(&client, Mode::Shared, TTL).await;
    table.network().next = Some(Fault::Delay);
    client.renew(&[claim]).await.remove(0).unwrap_err();
    table.network().slow = Some(seconds(20));
    assert!(!run(&table, Clocks::RIGHT, Mode::Exclusive).await);
    assert_eq!(notes(&table), 1);
    sleep(TTL - seconds(1)).await;
    assert!(!run(&table, Clocks::RIGHT, Mode::Exclusive).await);
}

#[tokio::test(start_paused = true)]
async fn a_note_allows_for_servers_whose_clocks_differ() {
    let table = Table::new();
    sleep(Duration::from_millis(999)).await;
    hold(&table.process(BEHIND), Mode::Shared, TTL).await;
    assert!(!run(&table, Clocks::RIGHT, Mode::Exclusive).await);
    sleep(TTL - Duration::from_millis(1)).await;
    assert!(!run(&table, Clocks { date: Some(5), ..Clocks::RIGHT }, Mode::Exclusive).await);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_date_ends_no_lease() {
    for (first, second) in [(-3_600, 0), (0, 3_600)] {
        let table = Table::new();
        hold(&table.process(Clocks::RIGHT), Mode::Shared, TTL).await;
        sleep(TTL - seconds(5)).await;
        for date in [first, second] {
            assert!(!run(&table, Clocks { date: Some(date), ..Clocks::RIGHT }, Mode::Exclusive).await);
            assert_eq!(notes(&table), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_clock_that_is_ahead_keeps_no_dead_member() {
    let client_ahead = Clocks { client: 3_600, ..Clocks::RIGHT };
    let date_ahead = Clocks { date: Some(3_600), ..Clocks::RIGHT };
    for (holder, first) in [(client_ahead, Clocks::RIGHT), (Clocks::RIGHT, client_ahead), (Clocks::RIGHT, date_ahead)] {
        let table = Table::new();
        hold(&table.process(holder), Mode::Shared, TTL).await;
        sleep(TTL).await;
        assert!(!run(&table, first, Mode::Exclusive).await);
        note_and_wait(&table, Mode::Exclusive).await;
        assert!(run(&table, Clocks::RIGHT, Mode::Exclusive).await, "{holder:?}, {first:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_date_only_an_observation_frees_a_member() {
    let table = Table::new();
    let no_date = Clocks { date: None, ..Clocks::RIGHT };
    die_holding(&table, Mode::Shared, 1).await;
    note_and_wait(&table, Mode::Exclusive).await;
    let client = table.process(no_date);
    let writer = request(Mode::Exclusive, TTL);
    assert!(!is_granted(&client, &writer).await);
    sleep(TTL).await;
    assert!(is_granted(&client, &writer).await);
}

#[tokio::test(start_paused = true)]
async fn a_note_does_not_delay_a_released_client() {
    let table = Table::new();
    let mut old = Released::new(&table);
    die_holding(&table, PERMIT, 2).await;
    assert!(old.try_acquire(LeaseId::fresh(), TTL).is_none());
    sleep(TTL).await;
    assert!(!run(&table, Clocks::RIGHT, PERMIT).await);
    assert_eq!(notes(&table), 2);
    assert!(old.try_acquire(LeaseId::fresh(), TTL).is_some());
    sleep(TTL * 2).await;
    assert!(!run(&table, Clocks::RIGHT, PERMIT).await, "notes of the former group have ended a lease");
}

#[tokio::test(start_paused = true)]
async fn take_over_waits_only_for_the_rest_of_a_note() {
    let table = Table::new();
    die_holding(&table, PERMIT, 2).await;
    sleep(TTL).await;
    assert!(!run(&table, Clocks::RIGHT, PERMIT).await);
    sleep(TTL + Duration::from_millis(300)).await;
    let start = Instant::now();
    let locker = Locker::builder(table.process(Clocks::RIGHT)).prefix("").take_over(true).build().unwrap();
    assert!(locker.semaphore(KEY, 2).try_acquire().await.unwrap().is_some());
    assert!(start.elapsed() < seconds(8), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn only_a_silent_member_costs_a_write_and_only_one() {
    let table = Table::new();
    let client = table.process(Clocks::RIGHT);
    let claim = hold(&client, Mode::Shared, TTL).await;
    let cost = async || {
        take_requests(&table);
        run(&table, Clocks::RIGHT, Mode::Exclusive).await;
        take_requests(&table)
    };
    for _ in 0..5 {
        sleep(TTL / 3).await;
        assert_eq!(cost().await, 1);
        assert!(is_renewed(&client, &claim).await);
    }
    sleep(TTL).await;
    assert_eq!([cost().await, cost().await], [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn inspect_writes_no_note_and_shows_the_rest_of_one() {
    let key = Key::new(KEY).unwrap();
    for mode in [Mode::Shared, Mode::Exclusive] {
        let table = Table::new();
        let shown = async || {
            let holder = table.process(Clocks::RIGHT).inspect(&key).await.unwrap().holder?;
            assert!(holder.token.is_some());
            Some((holder.remaining, holder.overdue))
        };
        die_holding(&table, mode, 1).await;
        assert_eq!(shown().await, Some((Some(TTL), false)));
        sleep(TTL * 2).await;
        table.age_purge_time(TTL * 2);
        assert_eq!((shown().await, notes(&table)), (Some((Some(TTL), true)), 0));

        // A process that observes the holder knows when it can replace it.
        let observer = table.process(Clocks::RIGHT);
        assert!(!is_granted(&observer, &request(Mode::Exclusive, TTL)).await);
        sleep(seconds(20)).await;
        assert_eq!(observer.inspect(&key).await.unwrap().holder.unwrap().remaining, Some(seconds(10)));
        if mode == Mode::Shared {
            assert_eq!(shown().await, Some((Some(seconds(16)), true)));
            sleep(seconds(16)).await;
            assert_eq!(shown().await, None);
        }
    }
}
