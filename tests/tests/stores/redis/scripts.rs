//! The lock script on a real server. Each test covers an order of events in which a simpler script would fail.

use std::{
    assert_matches,
    time::{SystemTime, UNIX_EPOCH},
};

use tasklock::redis::{self, Value};
use tasklock_tests::{
    script::{Lock, Peer, SCRIPT, Said, TTL, said},
    servers::{RedisServer, connection_to},
};

/// In milliseconds.
const MONTH: i64 = 30 * 24 * 3600 * 1000;

/// Later versions must be able to read this format.
#[tokio::test]
async fn the_format_is_frozen() {
    let mut lock = Lock::new().await;
    let (holder, waiter) = (lock.listener().await, lock.listener().await);
    let token = lock.granted(&holder).await;
    assert_eq!(lock.busy(&waiter).await, 0);
    let record = lock.owner().await.unwrap();
    let parts: Vec<_> = record.split(' ').collect();
    assert_eq!(parts.len(), 8, "{record}");
    assert_eq!(
        (parts[0], parts[1], &parts[3..]),
        (&*holder.member, &*token.to_string(), &["20000", "1", "host", "app", holder.lease_id()][..])
    );
    let since: i64 = parts[2].parse().unwrap();
    assert!((since - token / 1000).abs() < 1000, "the token is the server's time in µs, since in ms");
    assert_eq!(lock.server.ask::<String>(&["GET", &lock.key("fence")]).await, token.to_string());
    assert_eq!(lock.waiting().await, [waiter.member.as_str()]);
    let names: String = lock.server.ask(&["HGET", &lock.key("names"), &waiter.member]).await;
    assert_eq!(names, format!("1 host app {}", waiter.lease_id()));
    let keys = lock.server.keys().await;
    assert_eq!(keys.len(), 5);
    for (key, ttl) in keys {
        let most = match key.rsplit(':').next().unwrap() {
            "owner" => 20_000,
            "fence" => MONTH,
            _ => 90_000,
        };
        assert!(ttl > 0 && ttl <= most && ttl > most - 20_000, "{key} lasts {ttl}");
    }
}

/// A new waiter polls by itself after 1 s. Only a waiter that has polled before is notified to poll.
#[tokio::test]
async fn only_a_waiter_that_has_polled_is_notified_to_poll() {
    let mut lock = Lock::new().await;
    let holder = Peer::gone();
    let mut waiters = [lock.listener().await, lock.listener().await, lock.listener().await];
    lock.granted(&holder).await;
    for waiter in &waiters {
        lock.busy(waiter).await;
    }
    // As if the third waiter had just entered the wait queue, however long this test takes.
    let entered: f64 = lock.lease(&waiters[2].member).await.unwrap();
    let later = (entered + 600_000.0).to_string();
    let _: Value = lock.server.ask(&["ZADD", &lock.key("leases"), &later, &waiters[2].member]).await;
    assert_matches!(lock.step("poll", &waiters[1].member, TTL).await, Said::Busy { rank: 1, .. });
    lock.leave(&holder).await;
    waiters[0].next_grant().await;
    assert_eq!(waiters[1].next_message().await, format!("next {} 1000", waiters[1].member));
    lock.leave(&waiters[0]).await;
    waiters[1].next_grant().await;
    waiters[2].expect_no_message(&lock).await;
    // The first request of this waiter was lost. So it enters the queue with a poll, and does not poll again after 1 s.
    let late = lock.listener().await;
    assert_matches!(lock.step("poll", &late.member, TTL).await, Said::Busy { rank: 1, .. });
    let [polled, waits] = [&late, &waiters[2]].map(|peer| peer.member.clone());
    let polled = lock.lease(&polled).await.unwrap();
    assert!(polled < lock.lease(&waits).await.unwrap());
    assert_eq!(lock.ask(&late).await, Said::Busy { record: lock.owner().await.unwrap(), rank: 1 });
    assert!(
        lock.lease(&late.member).await.unwrap() - polled < 1_000.0,
        "a late notification must not make the waiter poll"
    );
}

/// The reply was lost, so the client repeats its request.
#[tokio::test]
async fn a_repeated_request_gets_the_same_answer() {
    let mut lock = Lock::new().await;
    let peer = Peer::gone();
    let token = lock.granted(&peer).await;
    // The ttl begins again. Otherwise the lease would expire before its holder's deadline.
    let _: Value = lock.server.ask(&["PEXPIRE", &lock.key("owner"), "500"]).await;
    assert_eq!(lock.granted(&peer).await, token);
    assert!(lock.ttl().await > 10_000);
    // A late request does not shorten a renewed lease.
    assert_eq!(lock.step("renew", &peer.member, 80_000).await, Said::Yes);
    assert_eq!(lock.granted(&peer).await, token);
    assert!(lock.ttl().await > 60_000);
    assert_eq!(lock.step("wait", &peer.member, 0).await, Said::Granted(token));
    assert_eq!(lock.ttl().await, -1, "the lease must not expire");
    assert_eq!(lock.granted(&peer).await, token);
    assert_eq!(lock.ttl().await, -1);
    assert_eq!(lock.step("renew", &peer.member, TTL).await, Said::Yes);
    assert!(lock.ttl().await > 0, "a renewal says how long");
}

/// Otherwise an acquisition that arrives after its own withdrawal would take the lock for a whole ttl.
#[tokio::test]
async fn a_withdrawn_acquisition_gets_no_lock() {
    let mut lock = Lock::new().await;
    let (late, next) = (Peer::gone(), Peer::gone());
    assert_eq!(lock.step("withdraw", &late.member, 0).await, Said::No);
    assert_eq!(lock.ask(&late).await, Said::Withdrawn);
    assert_eq!(lock.try_to(&late).await, Said::Withdrawn);
    lock.granted(&next).await;
    assert_eq!(lock.ask(&late).await, Said::Withdrawn);
    assert!(lock.waiting().await.is_empty());
    assert_eq!(lock.leave(&next).await, Said::Yes);
    // The server forgets the withdrawal after a while.
    assert!(lock.lease(&format!("x{}", late.member)).await.is_some());
    let _: Value = lock.server.ask(&["ZADD", &lock.key("leases"), "1", &format!("x{}", late.member)]).await;
    lock.granted(&next).await;
    assert_eq!(lock.lease(&format!("x{}", late.member)).await, None);
}

/// A withdrawal that arrives after its acquisition releases the lock.
#[tokio::test]
async fn a_withdrawal_releases_the_lock() {
    let mut lock = Lock::new().await;
    let (holder, mut waiter) = (Peer::gone(), lock.listener().await);
    lock.granted(&holder).await;
    lock.busy(&waiter).await;
    assert_eq!(lock.step("withdraw", &holder.member, 0).await, Said::Yes);
    waiter.next_grant().await;
    assert_eq!(lock.step("withdraw", &waiter.member, 0).await, Said::Yes);
    assert_eq!(lock.owner().await, None);
    assert_eq!(lock.ask(&waiter).await, Said::Withdrawn);
}

/// A repeated release does not affect the next holder.
#[tokio::test]
async fn a_release_is_repeatable() {
    let mut lock = Lock::new().await;
    let (first, mut second) = (Peer::gone(), lock.listener().await);
    lock.granted(&first).await;
    lock.busy(&second).await;
    assert_eq!(lock.leave(&first).await, Said::Yes);
    second.next_grant().await;
    assert_eq!(lock.leave(&first).await, Said::No);
    assert!(lock.is_owned_by(&second).await);
    assert_eq!(lock.step("renew", &first.member, TTL).await, Said::No);
}

/// A release grants the lock to the first waiter, provisionally and with a higher token. The waiter's record exists
/// when the notification arrives.
#[tokio::test]
async fn a_release_grants_the_lock_to_the_first_waiter() {
    let mut lock = Lock::new().await;
    let holder = Peer::gone();
    let mut waiters = [lock.listener().await, lock.listener().await, lock.listener().await];
    let mut last = lock.granted(&holder).await;
    for (rank, waiter) in (0..).zip(&waiters) {
        assert_eq!(lock.busy(waiter).await, rank);
    }
    for (rank, waiter) in (0..).zip(&waiters) {
        assert_eq!(lock.busy(waiter).await, rank, "polling must keep the position");
    }
    lock.leave(&holder).await;
    for i in 0..3 {
        let token = waiters[i].next_grant().await;
        assert!(token > last);
        last = token;
        assert!(lock.is_owned_by(&waiters[i]).await);
        assert!(lock.ttl().await <= 1_000);
        // The next waiter is notified to poll after 1 s. No other waiter is notified.
        if let Some(next) = waiters.get_mut(i + 1) {
            assert_eq!(next.next_message().await, format!("next {} 1000", next.member));
        }
        for other in waiters.iter_mut().skip(i + 2) {
            other.expect_no_message(&lock).await;
        }
        // A repeated request confirms the grant, and returns the same token.
        assert_eq!(lock.granted(&waiters[i]).await, token);
        assert!(lock.ttl().await > 10_000);
        assert_eq!(lock.leave(&waiters[i]).await, Said::Yes);
    }
    assert_eq!(lock.owner().await, None);
}

/// After an expiry, any call on the lock grants it to the first waiter. A new caller does not overtake the waiter.
#[tokio::test]
async fn an_expired_lock_goes_to_the_first_waiter() {
    let mut lock = Lock::new().await;
    let (holder, newcomer) = (Peer::gone(), Peer::gone());
    let (mut first, second) = (lock.listener().await, lock.listener().await);
    for touch in ["wait", "try", "leave", "revoke"] {
        lock.granted(&holder).await;
        lock.busy(&first).await;
        lock.busy(&second).await;
        lock.expire().await;
        let member = if touch == "revoke" { "" } else { &newcomer.member };
        let said = lock.step(touch, member, TTL).await;
        assert!(!matches!(said, Said::Granted(_) | Said::Yes), "{touch}: {said:?}");
        first.next_grant().await;
        assert!(lock.is_owned_by(&first).await);
        for peer in [&newcomer, &second, &first] {
            lock.leave(peer).await;
        }
        assert_eq!(lock.owner().await, None, "{touch}");
    }
}

/// The waiter behind a dead one gets the free lock with its next request, for the whole ttl.
#[tokio::test]
async fn a_dead_first_waiter_is_skipped() {
    let mut lock = Lock::new().await;
    let (holder, dead, second) = (Peer::gone(), Peer::gone(), lock.listener().await);
    lock.granted(&holder).await;
    lock.busy(&dead).await;
    lock.busy(&second).await;
    lock.expire().await;
    lock.granted(&second).await;
    assert!(lock.ttl().await > 10_000);
    assert_eq!(lock.waiting().await, [dead.member.as_str()], "the silent waiter must keep its position for a while");
    let lease = lock.lease(&dead.member).await.unwrap();
    assert_eq!(lock.busy(&dead).await, 0);
    assert!(lock.lease(&dead.member).await.unwrap() > lease + 20_000.0, "the poll must extend the time of the waiter");
}

/// Dead waiters do not get the lock, and do not block a new caller.
#[tokio::test]
async fn fifty_dead_waiters_do_not_block_a_new_caller() {
    let mut lock = Lock::new().await;
    let (holder, mut last, newcomer) = (Peer::gone(), lock.listener().await, Peer::gone());
    lock.granted(&holder).await;
    for _ in 0..50 {
        lock.busy(&Peer::gone()).await;
    }
    lock.leave(&holder).await;
    assert_eq!(lock.owner().await, None, "the lock was granted to a dead waiter");
    assert_matches!(lock.try_to(&newcomer).await, Said::Granted(_), "dead waiters blocked a new caller");
    assert_eq!(lock.busy(&last).await, 0, "waiters that are set aside must not count");
    lock.leave(&newcomer).await;
    last.next_grant().await;
    assert!(lock.is_owned_by(&last).await);
}

/// A waiter that has been silent for too long loses its position.
#[tokio::test]
async fn polling_keeps_the_position() {
    let mut lock = Lock::new().await;
    let (holder, silent, loud) = (Peer::gone(), lock.listener().await, lock.listener().await);
    lock.granted(&holder).await;
    lock.busy(&silent).await;
    assert_eq!(lock.busy(&loud).await, 1);
    for peer in [&silent, &loud] {
        let _: Value = lock.server.ask(&["ZADD", &lock.key("leases"), "99", &peer.member]).await;
    }
    lock.busy(&loud).await;
    assert_eq!(lock.waiting().await, [loud.member.as_str()]);
    assert_eq!(lock.lease(&silent.member).await, None);
    assert!(lock.lease(&loud.member).await.unwrap() > 1e12);
    assert_eq!(lock.server.ask::<i64>(&["HLEN", &lock.key("names")]).await, 1);
}

/// Each call removes at most 64 dead waiters.
#[tokio::test]
async fn many_dead_waiters_are_removed_in_parts() {
    let mut lock = Lock::new().await;
    let holder = Peer::gone();
    lock.granted(&holder).await;
    for _ in 0..150 {
        lock.busy(&Peer::gone()).await;
    }
    let members = lock.waiting().await;
    for member in &members {
        let _: Value = lock.server.ask(&["ZADD", &lock.key("leases"), "99", member]).await;
    }
    for left in [86, 22, 0] {
        lock.try_to(&Peer::gone()).await;
        assert_eq!(lock.waiting().await.len(), left);
    }
}

/// If publishing ended the script with an error, the lock would have no holder, and nobody could acquire it.
#[tokio::test]
async fn without_the_right_to_publish_waiters_poll() {
    let mut lock = Lock::new().await;
    let (holder, mut waiter) = (Peer::gone(), lock.listener().await);
    mute(&mut lock).await;
    lock.granted(&holder).await;
    lock.busy(&waiter).await;
    assert_eq!(lock.leave(&holder).await, Said::Yes);
    assert_eq!(lock.owner().await, None);
    waiter.expect_no_message(&lock).await;
    lock.granted(&waiter).await;
}

/// A token is higher than the last one, and not lower than the server's clock.
#[tokio::test]
async fn tokens_rise_whatever_the_clock_says() {
    let mut lock = Lock::new().await;
    let peer = Peer::gone();
    let first = lock.granted(&peer).await;
    lock.leave(&peer).await;
    let ahead = first + 3_600_000_000;
    let _: Value = lock.server.ask(&["SET", &lock.key("fence"), &ahead.to_string()]).await;
    assert_eq!(lock.granted(&peer).await, ahead + 1);
    lock.leave(&peer).await;
    assert_eq!(lock.granted(&peer).await, ahead + 2);
    lock.leave(&peer).await;
    // A server that has forgotten its fence begins with its clock.
    let _: Value = lock.server.ask(&["FLUSHALL"]).await;
    assert!(lock.granted(&peer).await > first);
}

/// Steps that share a call get their tokens from other code than a single step.
#[tokio::test]
async fn tokens_rise_in_a_shared_call_whatever_the_clock_says() {
    let mut lock = Lock::new().await;
    let peer = Peer::gone();
    let ahead = 9_000_000_000_000_000;
    let _: Value = lock.server.ask(&["SET", &lock.key("fence"), &ahead.to_string()]).await;
    let [take, leave] = [("wait", &*peer.member, TTL), ("leave", &*peer.member, 0)];
    let answers = lock.call(&[take, leave, take, leave]).await;
    assert_eq!([&answers[0], &answers[2]], [&Value::Int(ahead + 1), &Value::Int(ahead + 2)]);
    assert_eq!(lock.granted(&peer).await, ahead + 3);
}

/// The leases of two clients have expired, and their releases arrive late.
#[tokio::test]
async fn releases_in_a_shared_call_spare_the_next_holder() {
    let mut lock = Lock::new().await;
    let (holder, late) = (Peer::gone(), [Peer::gone(), Peer::gone()]);
    lock.granted(&holder).await;
    let answers = lock.call(&late.each_ref().map(|peer| ("leave", &*peer.member, 0))).await;
    assert!(answers.iter().all(|answer| said("leave", answer) == Said::No), "{answers:?}");
    assert!(lock.is_owned_by(&holder).await);
}

/// One of the steps fails.
#[tokio::test]
async fn a_failed_step_does_not_affect_other_steps() {
    let mut lock = Lock::new().await;
    let (one, two) = (Peer::gone(), Peer::gone());
    let _: Value = lock.server.ask(&["LPUSH", "{list}:1:owner", "x"]).await;
    let mut call = redis::cmd("EVAL");
    call.arg(SCRIPT).arg(3).arg("{job}:1:owner").arg("{list}:1:owner").arg("{other}:1:owner");
    for peer in [&one, &one, &two] {
        call.arg("wait").arg(&peer.member).arg(TTL).arg("1 h a n");
    }
    let Value::Array(answers) = call.query_async(&mut lock.connection).await.unwrap() else { panic!("no answers") };
    let answers: Vec<_> = answers.iter().map(|answer| said("wait", answer)).collect();
    assert!(matches!(answers[0], Said::Granted(_)) && matches!(answers[2], Said::Granted(_)), "{answers:?}");
    let Said::Failed(why) = &answers[1] else { panic!("{answers:?}") };
    assert!(why.contains("WRONGTYPE"), "{why}");
    // Steps on one lock are carried out in their order.
    let steps = [
        ("wait", &*one.member, TTL),
        ("wait", &*two.member, TTL),
        ("leave", &*one.member, 0),
        ("renew", &*one.member, TTL),
        ("inspect", "", 0),
    ];
    let answers = lock.call(&steps).await;
    let said: Vec<_> = steps.iter().zip(&answers).map(|((what, ..), answer)| said(what, answer)).collect();
    assert!(matches!(said[0], Said::Granted(_)) && matches!(said[1], Said::Busy { rank: 0, .. }), "{answers:?}");
    assert_eq!(said[2..4], [Said::Yes, Said::No]);
    let left_by_one_and_two_is_gone = Said::Busy { record: String::new(), rank: 1 };
    assert_eq!(said[4], left_by_one_and_two_is_gone);
    assert_eq!(lock.waiting().await, [two.member.as_str()]);
}

/// A lock can be broken for one lease ID only. The next waiter gets the lock, with a higher token.
#[tokio::test]
async fn a_revoked_lock_goes_to_the_next_waiter() {
    let mut lock = Lock::new().await;
    let (holder, mut waiter) = (Peer::gone(), lock.listener().await);
    assert_eq!(lock.step("revoke", "", 0).await, Said::No);
    let first = lock.granted(&holder).await;
    lock.busy(&waiter).await;
    assert_eq!(lock.step("revoke", waiter.lease_id(), 0).await, Said::No);
    assert!(lock.is_owned_by(&holder).await);
    assert_eq!(lock.step("revoke", holder.lease_id(), 0).await, Said::Yes);
    assert!(waiter.next_grant().await > first);
    assert_eq!(lock.step("renew", &holder.member, TTL).await, Said::No);
    assert_eq!(lock.leave(&holder).await, Said::No);
    assert!(lock.is_owned_by(&waiter).await);
    assert_eq!(lock.step("revoke", "", 0).await, Said::Yes);
    assert_eq!(lock.owner().await, None);
}

/// A caller that gets the lock while others wait is not left in the wait queue.
#[tokio::test]
async fn without_the_right_to_publish_no_holder_stays_in_the_wait_queue() {
    let mut lock = Lock::new().await;
    mute(&mut lock).await;
    let (holder, waiter, comes) = (Peer::gone(), lock.listener().await, Peer::gone());
    lock.granted(&holder).await;
    lock.busy(&waiter).await;
    lock.expire().await;
    lock.granted(&comes).await;
    assert_eq!(lock.waiting().await, [waiter.member.as_str()]);
    assert_eq!(lock.leave(&comes).await, Said::Yes);
    assert_eq!(lock.waiting().await, [waiter.member.as_str()]);
}

/// The server cannot ping a silent writer, so readers do not overtake it.
#[tokio::test]
async fn without_the_right_to_publish_writers_keep_their_positions() {
    let mut lock = Lock::new().await;
    mute(&mut lock).await;
    let (reader, writer, late) = (Peer::gone(), lock.listener().await, Peer::gone());
    assert_matches!(lock.step("wait shared", &reader.member, TTL).await, Said::Granted(_));
    lock.busy(&writer).await;
    // The writer has been silent for 4 s. It polls every 10 s.
    let _: Value = lock.server.ask(&["ZINCRBY", &lock.key("leases"), "-4000", &writer.member]).await;
    assert_matches!(lock.step("wait shared", &late.member, TTL).await, Said::Busy { .. });
    assert_eq!(lock.waiting().await, [writer.member.as_str(), &late.member]);
}

/// Waiters that are set aside do not count for the position. Otherwise the first waiter would poll later.
#[tokio::test]
async fn waiters_set_aside_do_not_count_for_the_position() {
    let mut lock = Lock::new().await;
    let (holder, mut hung, waiter) = (Peer::gone(), lock.listener().await, lock.listener().await);
    lock.granted(&holder).await;
    for _ in 0..5 {
        lock.busy(&Peer::gone()).await;
    }
    assert_eq!(lock.busy(&hung).await, 5);
    assert_eq!(lock.busy(&waiter).await, 6);
    lock.leave(&holder).await;
    hung.next_grant().await;
    assert_matches!(lock.step("poll", &waiter.member, TTL).await, Said::Busy { rank: 0, .. });
}

/// All locks with one prefix share one fence. It stays correct if the server's clock was ahead for a moment. A released
/// lock leaves no other key.
#[tokio::test]
async fn a_prefix_has_one_fence() {
    let server = RedisServer::start();
    let [p, q] = ["p", "q"].map(|prefix| tasklock::connect(format!("{}&prefix={prefix}", server.url())));
    let (p, q) = (p.await.unwrap(), q.await.unwrap());
    let ahead = 9_000_000_000_000_000_u64;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    let _: Value = server.ask(&["SET", "{p:}:1:fence", &ahead.to_string()]).await;
    for i in 1..=3 {
        let guard = p.acquire(format!("job:{i}")).await.unwrap();
        assert_eq!(guard.fencing_token().get(), ahead + i);
        guard.release().await.unwrap();
    }
    let guard = q.acquire("job:1").await.unwrap();
    assert!(guard.fencing_token().get() < ahead, "another prefix must have its own fence");
    guard.release().await.unwrap();
    let keys = server.keys().await;
    assert_eq!(keys.keys().collect::<Vec<_>>(), ["{p:}:1:fence", "{q:}:1:fence"]);
    // Later tokens are at least the server's time. So the fence may expire a month after the clock has passed it.
    let needed = i64::try_from(u128::from(ahead) / 1000 - now).unwrap() + MONTH;
    let ttl = keys["{p:}:1:fence"];
    assert!(ttl <= needed && ttl > needed - 600_000, "{ttl} of {needed} ms");
    assert!(keys["{q:}:1:fence"] > MONTH - 600_000);
}

/// The tests in this file use the same keys as the backend.
#[tokio::test]
async fn the_backend_writes_these_keys() {
    let server = RedisServer::start();
    let lock = tasklock::connect(format!("{}&prefix=p", server.url())).await.unwrap();
    let _guard = lock.acquire("a}{b%").await.unwrap();
    let keys: Vec<_> = server.keys().await.into_keys().collect();
    assert_eq!(keys, ["{p:a%7D%7Bb%25}:1:owner", "{p:}:1:fence"]);
}

/// If the new holder's client hangs, its other waiters hang, too. So a waiter of another client is notified to poll.
#[tokio::test]
async fn the_next_waiter_to_poll_is_of_another_client() {
    let mut lock = Lock::new().await;
    let holder = Peer::gone();
    let mut hung = lock.listener().await;
    let mut behind = lock.listener().await;
    lock.granted(&holder).await;
    lock.busy(&hung).await;
    let second = format!("{}.{:032x}", &hung.member[..32], 7);
    assert_matches!(lock.step("wait", &second, TTL).await, Said::Busy { rank: 1, .. });
    lock.busy(&behind).await;
    assert_matches!(lock.step("poll", &second, TTL).await, Said::Busy { rank: 1, .. });
    assert_matches!(lock.step("poll", &behind.member, TTL).await, Said::Busy { rank: 2, .. });
    lock.leave(&holder).await;
    hung.next_grant().await;
    assert_eq!(behind.next_message().await, format!("next {} 1000", behind.member));
}

/// Sends the next steps as a user without the right to publish.
async fn mute(lock: &mut Lock) {
    let rights = ["ACL", "SETUSER", "mute", "on", "nopass", "~*", "+@all", "resetchannels"];
    let _: Value = lock.server.ask(&rights).await;
    lock.connection = connection_to(&lock.server.plain_url().replace("redis://", "redis://mute:x@")).await;
}
