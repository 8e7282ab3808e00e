//! The rules that random worlds reach too seldom, and the cost of each step.

use std::{assert_matches, num::NonZeroU32, slice, time::Duration};

use tasklock_core::{
    LockError, Locker, Ttl,
    backend::{
        AcquireReply, AsyncLock as _, Claim, Intent, LeaseId, Mode, RenewReply, Request, Revoke as _, ValueStore as _,
    },
};
use tasklock_dynamo::DynamoLock;
use tokio::time::{Instant, advance, sleep};

use crate::table::{Fault, KEY, PERMIT, Table, address, request, seconds};

pub(crate) async fn is_granted(client: &DynamoLock, request: &Request) -> bool {
    // As after `connect`, the client knows DynamoDB's time. So its grant needs no confirmation.
    client.check().await.unwrap();
    matches!(client.try_acquire(request).await.unwrap(), AcquireReply::Granted(_))
}

pub(crate) async fn hold(client: &DynamoLock, mode: Mode, ttl: impl Into<Ttl>) -> Claim {
    let request = request(mode, ttl);
    assert!(is_granted(client, &request).await);
    Claim::of(&request)
}

pub(crate) async fn is_renewed(client: &DynamoLock, claim: &Claim) -> bool {
    matches!(client.renew(slice::from_ref(claim)).await.remove(0).unwrap(), RenewReply::Held { .. })
}

pub(crate) fn members(table: &Table) -> usize {
    table.item()["hs"]["M"].as_object().map_or(0, serde_json::Map::len)
}

fn locker(table: &Table) -> Locker {
    Locker::builder(table.client()).prefix("").build().unwrap()
}

/// Dates the last write of each member an hour back.
fn age(table: &Table) {
    for name in table.item()["hs"]["M"].as_object().unwrap().keys() {
        let mut write = address();
        write["UpdateExpression"] = format!("SET hs.{name}.wt = hs.{name}.wt - :hour").into();
        write["ExpressionAttributeValues"] = serde_json::json!({":hour": {"N": "3600"}});
        table.write(write).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_lasts_for_the_longest_ttl() {
    for (long_is_first, long) in
        [(true, seconds(60).into()), (false, seconds(60).into()), (true, Ttl::Never), (false, Ttl::Never)]
    {
        let table = Table::new();
        let short = Ttl::For(seconds(2));
        let here = table.client();
        let there = table.client();
        let observer = table.client();
        let [first, second] = if long_is_first { [long, short] } else { [short, long] };
        let claims = [hold(&here, Mode::Shared, first).await, hold(&there, Mode::Shared, second).await];
        assert!(is_renewed(if long_is_first { &there } else { &here }, &claims[usize::from(long_is_first)]).await);
        let is_permanent = table.item()["purge_at"]["N"] == "253402300799";
        assert_eq!(table.item()["ld"]["N"].as_str(), long.duration().map(|_| "60000"));
        let mut tries = Vec::new();
        for pause in [0, 59, 1] {
            sleep(seconds(pause)).await;
            tries.push(is_granted(&observer, &request(Mode::Exclusive, seconds(2))).await);
        }
        assert_eq!((tries, is_permanent), (vec![false, false, long != Ttl::Never], long == Ttl::Never));
    }
}

#[tokio::test(start_paused = true)]
async fn an_observation_from_before_a_purge_takes_no_group() {
    let table = Table::new();
    let client = table.client();
    let observer = table.client();
    let first = hold(&client, Mode::Shared, seconds(2)).await;
    let first_id = table.item()["own"].take();
    assert!(!is_granted(&observer, &request(Mode::Exclusive, seconds(2))).await);
    client.release(&first).await.unwrap();
    sleep(seconds(10)).await;
    table.purge();
    hold(&client, Mode::Shared, seconds(2)).await;
    assert!(!is_granted(&observer, &request(Mode::Exclusive, seconds(2))).await);
    assert_ne!(table.item()["own"], first_id);
}

#[tokio::test(start_paused = true)]
async fn the_attributes_of_an_ended_group_admit_no_reader() {
    let table = Table::new();
    let former = table.client();
    let claim = hold(&former, Mode::Shared, seconds(2)).await;
    let mut replace = address();
    replace["UpdateExpression"] = "SET own = :writer, hb = hb + :one, tok = tok + :one".into();
    replace["ExpressionAttributeValues"] =
        serde_json::json!({":writer": {"S": LeaseId::fresh().to_string()}, ":one": {"N": "1"}});
    table.write(replace).unwrap();
    for client in [&former, &table.client()] {
        assert!(!is_granted(client, &request(Mode::Shared, seconds(2))).await);
    }
    assert!(!is_renewed(&former, &claim).await);
    let state = table.client().inspect(&claim.key).await.unwrap();
    assert!(state.holders().all(|holder| holder.lease_id != Some(claim.lease_id)), "{state:?}");
}

/// A late write removes a member that seemed dead. Meanwhile, that member has renewed its lease, or has joined again.
#[tokio::test(start_paused = true)]
async fn a_late_removal_spares_a_member_that_has_changed() {
    for change in ["renews", "joins again", "opens again"] {
        let table = Table::new();
        let slow = table.client();
        let other = table.client();
        let wanted = request(PERMIT, seconds(2));
        let anchor = if change == "opens again" { None } else { Some(hold(&other, PERMIT, seconds(60)).await) };
        assert!(is_granted(&slow, &wanted).await);
        let anchor = if let Some(anchor) = anchor { anchor } else { hold(&other, PERMIT, seconds(60)).await };
        let third = request(PERMIT, seconds(2));
        assert!(!is_granted(&other, &third).await);
        sleep(seconds(2)).await;
        other.inspect(&third.key).await.unwrap();
        table.network().next = Some(Fault::Delay);
        other.try_acquire(&third).await.unwrap_err();
        if change == "renews" {
            assert!(is_renewed(&slow, &Claim::of(&wanted)).await);
        } else {
            slow.release(&Claim::of(&wanted)).await.unwrap();
            if change == "opens again" {
                other.release(&anchor).await.unwrap();
            }
            assert!(is_granted(&slow, &wanted).await);
        }
        table.deliver(0);
        assert!(is_renewed(&slow, &Claim::of(&wanted)).await, "{change}");
    }
}

/// The client has seen a group with short ttls. Its write arrives when the group has others.
#[tokio::test(start_paused = true)]
async fn a_late_write_keeps_the_longest_ttl() {
    for (seen, own, later, longest) in [(2, 5, 60, "60000"), (60, 5, 2, "2000")] {
        let table = Table::new();
        let slow = table.client();
        let other = table.client();
        let first = hold(&slow, Mode::Shared, seconds(seen)).await;
        table.network().next = Some(Fault::Delay);
        slow.try_acquire(&request(Mode::Shared, seconds(own))).await.unwrap_err();
        other.release(&first).await.unwrap();
        hold(&other, Mode::Shared, seconds(later)).await;
        table.deliver(0);
        assert_eq!((members(&table), table.item()["ld"]["N"].as_str()), (1, Some(longest)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_does_not_join_the_permits_that_have_replaced_its_group() {
    let table = Table::new();
    let slow = table.client();
    let other = table.client();
    other.release(&hold(&slow, Mode::Shared, seconds(30)).await).await.unwrap();
    hold(&other, PERMIT, seconds(30)).await;
    assert!(!is_granted(&slow, &request(Mode::Shared, seconds(30))).await);
}

#[tokio::test(start_paused = true)]
async fn a_late_join_has_no_effect_after_its_grant_or_its_withdrawal() {
    let table = Table::new();
    let client = table.client();
    hold(&client, Mode::Shared, seconds(30)).await;
    for fault in [Fault::Repeat, Fault::Delay] {
        let request = request(Mode::Shared, seconds(30));
        table.network().next = Some(fault);
        if client.try_acquire(&request).await.is_err() {
            let mut claim = Claim::of(&request);
            claim.in_doubt = true;
            client.release(&claim).await.unwrap();
        }
        let before = table.item();
        table.deliver(0);
        assert_eq!(table.item(), before);
    }
}

/// Each of these steps comes just before an observer would replace the holder.
#[tokio::test(start_paused = true)]
async fn a_join_and_a_renewal_are_signs_of_life() {
    for step in ["join", "renewal", "new grant"] {
        let table = Table::new();
        let holder = table.client();
        let new = table.client();
        let reader = request(Mode::Shared, seconds(10));
        let writer = request(Mode::Exclusive, seconds(2));
        assert!(is_granted(&holder, &reader).await);
        assert!(!is_granted(&new, &writer).await);
        sleep(seconds(9)).await;
        let heartbeat = table.item()["hb"].take();
        match step {
            "join" => drop(hold(&holder, Mode::Shared, seconds(10)).await),
            "renewal" => assert!(is_renewed(&holder, &Claim::of(&reader)).await),
            _ => assert!(holder.release(&Claim::of(&reader)).await.is_ok() && is_granted(&holder, &reader).await),
        }
        assert_ne!(table.item()["hb"], heartbeat, "{step}");
        sleep(seconds(9)).await;
        assert!(!is_granted(&new, &writer).await, "{step}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_downgrade_is_a_sign_of_life() {
    let table = Table::new();
    let holder = table.client();
    let waiter = table.client();
    let writer = request(Mode::Exclusive, seconds(2));
    let mut claim = hold(&holder, Mode::Exclusive, seconds(10)).await;
    assert!(!is_granted(&waiter, &writer).await);
    sleep(seconds(9)).await;
    claim.mode = Mode::Shared;
    assert!(is_renewed(&holder, &claim).await);
    sleep(seconds(9)).await;
    assert!(!is_granted(&waiter, &writer).await);
}

#[tokio::test(start_paused = true)]
async fn members_remove_dead_members() {
    let table = Table::new();
    let guard = locker(&table).rw(KEY).read().await.unwrap();
    let dead = table.client();
    for _ in 0..10 {
        hold(&dead, Mode::Shared, seconds(5)).await;
    }
    sleep(seconds(60)).await;
    assert!(members(&table) == 1 && guard.is_held());
}

#[tokio::test(start_paused = true)]
async fn a_waiting_writer_keeps_new_readers_out() {
    let table = Table::new();
    let readers = locker(&table).rw(KEY);
    let writers = locker(&table).rw(KEY);
    for gives_up in [true, false] {
        let first = readers.read().await.unwrap();
        let writers = writers.clone();
        let writer = tokio::spawn(async move { writers.write().await.unwrap() });
        sleep(seconds(2)).await;
        assert!(locker(&table).rw(KEY).read_if_free().await.unwrap().is_none());
        if gives_up {
            writer.abort();
            sleep(seconds(1)).await;
        } else {
            first.release().await.unwrap();
            assert!(locker(&table).rw(KEY).read_if_free().await.unwrap().is_none(), "a reader has passed the writer");
            writer.await.unwrap().release().await.unwrap();
        }
        assert!(table.item().get("ww").is_none() && readers.read_if_free().await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn take_over_waits_only_if_enough_members_seem_dead() {
    let table = Table::new();
    let start = Instant::now();
    hold(&table.client(), PERMIT, seconds(20)).await;
    age(&table);
    let _alive = locker(&table).semaphore(KEY, 2).acquire().await.unwrap();
    assert!(locker(&table).key(KEY).take_over(true).acquire_if_free().await.unwrap().is_none());
    assert!(start.elapsed() < seconds(1));
    assert!(locker(&table).semaphore(KEY, 2).take_over(true).acquire_if_free().await.unwrap().is_some());
    assert!((20..22).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn members_are_shown_and_broken() {
    let table = Table::new();
    let named = Locker::builder(table.client()).prefix("").owner_name("report").build().unwrap();
    let guards = [named.rw(KEY).read().await.unwrap(), locker(&table).rw(KEY).read().await.unwrap()];
    let client = table.client();
    let third = request(Mode::Shared, seconds(30));
    assert!(is_granted(&client, &third).await && client.revoke(&third.key, Some(third.lease_id)).await.unwrap());
    let state = locker(&table).inspect(KEY).await.unwrap();
    let shown: Vec<_> = state.holders().map(|holder| (holder.owner.name(), holder.token.unwrap())).collect();
    assert_eq!(shown, [("report", guards[0].fencing_token()), (third.owner.name(), guards[1].fencing_token())]);
    assert!(named.break_lock(KEY).await.unwrap());
    for guard in guards {
        guard.lost().await;
    }
    assert_eq!(members(&table), 0);
}

#[tokio::test(start_paused = true)]
async fn a_group_has_at_most_a_hundred_members() {
    let table = Table::new();
    let too_many = Mode::Permit { of: NonZeroU32::new(101).unwrap() };
    let client = table.client();
    assert!(!client.try_acquire(&request(too_many, seconds(30))).await.unwrap_err().is_retryable());
    let error = locker(&table).semaphore(KEY, 101).acquire().await.unwrap_err();
    assert!(matches!(error, LockError::InvalidOption(_)) && error.to_string().contains("at most 100"), "{error}");
    for _ in 0..100 {
        hold(&client, Mode::Shared, seconds(30)).await;
    }
    assert!(!is_granted(&client, &request(Mode::Shared, seconds(30))).await);
}

#[tokio::test(start_paused = true)]
async fn a_step_costs_one_write_unless_another_client_has_changed_the_group() {
    let table = Table::new();
    let here = table.client();
    let there = table.client();
    let requests = || std::mem::take(&mut table.network().requests);
    for mode in [Mode::Exclusive, Mode::Shared, PERMIT] {
        let claim = hold(&here, mode, seconds(30)).await;
        assert!(is_renewed(&here, &claim).await);
        here.release(&claim).await.unwrap();
        assert_eq!(requests(), 3, "{mode:?}");
    }
    let first = hold(&here, PERMIT, seconds(30)).await;
    let second = hold(&there, PERMIT, seconds(30)).await;
    let mut third = request(PERMIT, seconds(30));
    third.intent = Intent::Poll { attempt: 1 };
    assert!(!is_granted(&there, &third).await);
    assert_eq!(requests(), 1 + 2 + 1);
    here.release(&first).await.unwrap();
    there.release(&second).await.unwrap();
    assert_eq!((requests(), table.item().get("own")), (2 + 2, None));
}

/// The item has whole milliseconds.
#[tokio::test(start_paused = true)]
async fn members_with_any_valid_ttl_join_and_renew() {
    let nanosecond = Duration::from_nanos(1);
    for ttl in [seconds(10) / 3, Duration::from_millis(50) + nanosecond, seconds(24 * 3600) - nanosecond] {
        for mode in [Mode::Shared, PERMIT] {
            let table = Table::new();
            let here = table.client();
            let there = table.client();
            let first = hold(&here, mode, ttl).await;
            assert!(is_renewed(&here, &first).await, "{ttl:?}");
            let second = hold(&there, mode, ttl).await;
            assert!(is_renewed(&there, &second).await, "{ttl:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_lasts_for_the_last_fraction_of_a_millisecond() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let table = Table::new();
        hold(&table.client(), mode, Duration::from_micros(2_000_001)).await;
        let next = table.client();
        let wanted = request(Mode::Exclusive, seconds(2));
        for (pause, is_free) in [(0, false), (2_000, false), (1, true)] {
            advance(Duration::from_millis(pause)).await;
            assert_eq!(is_granted(&next, &wanted).await, is_free, "{mode:?}");
        }
    }
}

/// Otherwise the first holder would go on with its old token, as if no other holder had come in between.
#[tokio::test(start_paused = true)]
async fn a_late_copy_of_an_attempt_does_not_revive_its_lease() {
    for mode in [Mode::Exclusive, Mode::Shared, PERMIT] {
        let table = Table::new();
        let first = table.client();
        let other = table.client();
        let wanted = request(mode, seconds(4));
        table.network().next = Some(Fault::Repeat);
        let Ok(AcquireReply::Granted(grant)) = first.try_acquire(&wanted).await else { panic!() };
        let mut claim = Claim::of(&wanted);
        claim.token = grant.token;
        assert!(is_renewed(&first, &claim).await);

        assert!(other.revoke(&wanted.key, None).await.unwrap());
        other.release(&hold(&other, Mode::Exclusive, seconds(4)).await).await.unwrap();
        table.deliver(0);
        assert!(!other.inspect(&wanted.key).await.unwrap().is_free());

        assert_eq!(first.update(&claim, "stale", Ttl::Never).await.unwrap(), RenewReply::NotHeld, "{mode:?}");
        assert_eq!(other.value(&wanted.key).await.unwrap(), None);
        assert!(!is_renewed(&first, &claim).await, "{mode:?}");
        let without_token = first.renew(&[Claim::of(&wanted)]).await.remove(0).unwrap();
        assert_matches!(without_token, RenewReply::Held { token, .. } if token > grant.token, "{mode:?}");
    }
}
