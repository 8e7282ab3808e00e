//! The lock script with shared locks and permits. Each test covers an order of events in which a simpler script would
//! fail.

use std::assert_matches;

use tasklock::redis::{self, Value};
use tasklock_tests::{
    script::{Lock, Peer, SCRIPT, Said, TTL, said},
    servers::PATIENCE,
    wait_queue,
};

async fn read(lock: &mut Lock, peer: &Peer) -> Said {
    lock.step("wait shared", &peer.member, TTL).await
}

pub(super) fn token(said: Said) -> i64 {
    match said {
        Said::Granted(token) => token,
        other => panic!("not granted: {other:?}"),
    }
}

pub(super) fn rank(said: Said) -> i64 {
    match said {
        Said::Busy { rank, .. } => rank,
        other => panic!("not busy: {other:?}"),
    }
}

async fn ends(lock: &Lock, peer: &Peer) -> Option<f64> {
    lock.server.ask(&["ZSCORE", &lock.key("holders"), &peer.member]).await
}

/// Makes the lease of one holder expire.
async fn expire_one(lock: &Lock, peer: &Peer) {
    let changed: i64 = lock.server.ask(&["ZADD", &lock.key("holders"), "XX", "CH", "99", &peer.member]).await;
    assert_eq!(changed, 1);
}

/// Makes a waiter look as if it had been silent for 5 s more.
async fn fall_silent(lock: &Lock, peer: &Peer) {
    let lease = lock.lease(&peer.member).await.unwrap() - 5_000.0;
    let _: Value = lock.server.ask(&["ZADD", &lock.key("leases"), &lease.to_string(), &peer.member]).await;
}

/// Later versions must be able to read this format.
#[tokio::test]
async fn the_format_is_frozen() {
    let mut lock = Lock::new().await;
    let (one, two) = (Peer::gone(), Peer::gone());
    let first = token(lock.step("try shared", &one.member, TTL).await);
    let second = token(lock.step("try shared", &two.member, 0).await);
    assert!(second > first);
    assert_eq!(lock.owner().await.unwrap(), "shared");
    let records = [&one, &two].map(|peer| (peer, lock.key("records")));
    let mut texts = Vec::new();
    for (peer, key) in &records {
        texts.push(lock.server.ask::<String>(&["HGET", key, &peer.member]).await);
    }
    let parts: Vec<Vec<_>> = texts.iter().map(|text| text.split(' ').collect()).collect();
    assert_eq!(
        (parts[0][0], &parts[0][2..]),
        (&*first.to_string(), &["20000", "1", "host", "app", one.lease_id()][..])
    );
    let (since, lease) = (parts[1][1], parts[1][2]);
    assert_eq!(lease, format!("@{since}"), "a lease without expiry has the time of its last call");
    let until: f64 = parts[0][1].parse::<f64>().unwrap() + 20_000.0;
    assert_eq!(ends(&lock, &one).await, Some(until));
    assert_eq!(ends(&lock, &two).await, Some(f64::INFINITY));
    for key in ["owner", "holders", "records"] {
        assert_eq!(lock.server.keys().await[&lock.key(key)], -1, "{key} ends before its last holder");
    }
    lock.leave(&two).await;
    for key in ["owner", "holders", "records"] {
        let ttl = lock.server.keys().await[&lock.key(key)];
        assert!(ttl > 0 && ttl <= 20_000 * 9 / 8, "{key} lasts {ttl}");
    }
    let writer = Peer::gone();
    assert_eq!(lock.busy(&writer).await, 0);
    for (what, name) in [("wait shared", "shared 1 host app"), ("wait of7", "of7 1 host app")] {
        let waiter = Peer::gone();
        lock.step(what, &waiter.member, TTL).await;
        let names: String = lock.server.ask(&["HGET", &lock.key("names"), &waiter.member]).await;
        assert_eq!(names, format!("{name} {}", waiter.lease_id()));
    }
    lock.step("revoke", "", 0).await;
    let permits = Peer::gone();
    for waiter in lock.waiting().await {
        lock.step("leave", &waiter, 0).await;
    }
    token(lock.step("try of2", &permits.member, TTL).await);
    assert_eq!(lock.owner().await.unwrap(), "permits");
    lock.leave(&permits).await;
    let keys: Vec<_> = lock.server.keys().await.into_keys().collect();
    assert_eq!(keys, [lock.key("fence")], "only the fence may be left");
}

/// The lease of one reader does not extend or end the lease of another.
#[tokio::test]
async fn each_reader_has_its_own_lease() {
    let mut lock = Lock::new().await;
    let (one, two, writer) = (Peer::gone(), Peer::gone(), Peer::gone());
    token(read(&mut lock, &one).await);
    let second = token(lock.step("wait shared", &two.member, 60_000).await);
    assert!(lock.ttl().await > 50_000);
    let before = ends(&lock, &one).await;
    assert_eq!(lock.step("renew", &two.member, 70_000).await, Said::Yes);
    assert_eq!(ends(&lock, &one).await, before, "another reader extended the lease");
    assert!(lock.ttl().await > 60_000);
    // A late request does not shorten a renewed lease.
    assert_eq!(token(read(&mut lock, &two).await), second);
    assert!(lock.ttl().await > 60_000);
    expire_one(&lock, &one).await;
    assert_eq!(lock.step("renew", &one.member, TTL).await, Said::No, "an expired lease was renewed");
    assert_eq!(lock.leave(&one).await, Said::No);
    assert_matches!(lock.try_to(&writer).await, Said::Busy { .. });
    // The keys of the lock may outlast the remaining holders. Each lease still expires by itself.
    let three = Peer::gone();
    token(read(&mut lock, &three).await);
    assert_eq!(lock.leave(&two).await, Said::Yes);
    assert!(lock.ttl().await > 20_000);
    expire_one(&lock, &three).await;
    token(lock.try_to(&writer).await);
    assert!(lock.is_owned_by(&writer).await);
    assert_eq!(lock.step("renew", &three.member, TTL).await, Said::No);
    assert_eq!(lock.leave(&three).await, Said::No);
    assert!(lock.is_owned_by(&writer).await, "the release of an expired reader ended the lease of the writer");
    assert_eq!(lock.server.ask::<i64>(&["EXISTS", &lock.key("holders"), &lock.key("records")]).await, 0);
}

/// The release of a writer grants the lock to all readers before the next writer. Each reader is notified.
#[tokio::test]
async fn readers_at_the_head_are_notified_together() {
    let mut lock = Lock::new().await;
    let holder = Peer::gone();
    let mut readers = [lock.listener().await, lock.listener().await];
    let (mut writer, mut late) = (lock.listener().await, lock.listener().await);
    let held = lock.granted(&holder).await;
    for (place, reader) in (0..).zip(&readers) {
        assert_eq!(rank(read(&mut lock, reader).await), place);
    }
    assert_eq!(lock.busy(&writer).await, 2);
    assert_matches!(lock.step("poll", &writer.member, TTL).await, Said::Busy { .. });
    assert_eq!(rank(read(&mut lock, &late).await), 3);
    lock.leave(&holder).await;
    let first = readers[0].next_grant().await;
    let second = readers[1].next_grant().await;
    assert!(held < first && first < second, "{held} {first} {second}");
    assert!(lock.ttl().await <= 1_000 * 9 / 8, "the grant must be provisional until it is confirmed");
    assert_eq!(
        writer.next_message().await,
        format!("next {} 1000", writer.member),
        "the writer must poll in case the readers hang"
    );
    late.expect_no_message(&lock).await;
    assert_eq!(lock.waiting().await, [&*writer.member, &*late.member]);
    // Each reader confirms its own provisional grant.
    assert_eq!(lock.step("renew", &readers[0].member, TTL).await, Said::Yes);
    assert!(ends(&lock, &readers[0]).await > ends(&lock, &readers[1]).await);
    expire_one(&lock, &readers[1]).await;
    assert_eq!(lock.leave(&readers[0]).await, Said::Yes);
    let third = writer.next_grant().await;
    assert!(third > second);
    late.expect_no_message(&lock).await;
    lock.leave(&writer).await;
    assert!(late.next_grant().await > third);
    assert_eq!(lock.owner().await.unwrap(), "shared");
}

/// Dead readers are skipped, and get no lease.
#[tokio::test]
async fn dead_readers_get_no_lease() {
    let mut lock = Lock::new().await;
    let holder = Peer::gone();
    let (gone, mut there, gone_too, mut writer) =
        (Peer::gone(), lock.listener().await, Peer::gone(), lock.listener().await);
    lock.granted(&holder).await;
    for reader in [&gone, &there, &gone_too] {
        read(&mut lock, reader).await;
    }
    lock.busy(&writer).await;
    lock.leave(&holder).await;
    there.next_grant().await;
    let shares: Vec<String> = lock.server.ask(&["ZRANGE", &lock.key("holders"), "0", "-1"]).await;
    assert_eq!(shares, [there.member.as_str()]);
    assert_eq!(lock.server.ask::<i64>(&["HLEN", &lock.key("records")]).await, 1);
    assert_eq!(lock.waiting().await.len(), 3, "silent waiters must keep their positions for a while");
    lock.leave(&there).await;
    writer.next_grant().await;
    assert!(lock.is_owned_by(&writer).await);
    // Only dead readers are left in the wait queue, so the lock stays free.
    lock.step("revoke", "", 0).await;
    lock.leave(&writer).await;
    assert_eq!(lock.owner().await, None);
    assert_eq!(lock.server.ask::<i64>(&["EXISTS", &lock.key("holders"), &lock.key("records")]).await, 0);
}

/// Otherwise a dead writer would block the readers behind it until it loses its position.
#[tokio::test]
async fn a_dead_writer_does_not_block_readers() {
    let mut lock = Lock::new().await;
    let (reader, gone, next) = (Peer::gone(), Peer::gone(), Peer::gone());
    token(read(&mut lock, &reader).await);
    lock.busy(&gone).await;
    assert_eq!(rank(read(&mut lock, &next).await), 1, "the writer has just polled");
    fall_silent(&lock, &gone).await;
    token(read(&mut lock, &next).await);
    assert!(lock.lease(&gone.member).await.unwrap() > 1e12, "the dead writer must keep its position for a while");
    // A silent writer whose client is connected keeps its position until its time as a waiter is over.
    let mut quiet = lock.listener().await;
    lock.leave(&gone).await;
    lock.busy(&quiet).await;
    fall_silent(&lock, &quiet).await;
    let late = Peer::gone();
    assert_eq!(rank(read(&mut lock, &late).await), 1);
    assert_eq!(quiet.next_message().await, format!("still {} {}", quiet.member, lock.key("owner")));
    let _: Value = lock.server.ask(&["ZADD", &lock.key("leases"), "99", &quiet.member]).await;
    token(read(&mut lock, &late).await);
}

/// The server pings a silent writer. If the writer does not answer within 1 s, it no longer blocks the readers behind
/// it. If it answers, it keeps its position.
#[tokio::test]
async fn a_hung_writer_does_not_block_readers() {
    let mut lock = Lock::new().await;
    let (reader, mut writer, mut behind, last) =
        (Peer::gone(), lock.listener().await, lock.listener().await, Peer::gone());
    token(read(&mut lock, &reader).await);
    lock.busy(&writer).await;
    assert_eq!(rank(read(&mut lock, &behind).await), 1);
    for answers in [true, false] {
        fall_silent(&lock, &writer).await;
        assert_eq!(rank(lock.step("poll shared", &behind.member, TTL).await), 1);
        assert_eq!(writer.next_message().await, format!("still {} {}", writer.member, lock.key("owner")));
        assert_eq!(
            behind.next_message().await,
            format!("next {} 1000", behind.member),
            "the next waiter must poll in case the writer does not answer"
        );
        // The waiter that has just polled has 29 s.
        let left = lock.lease(&behind.member).await.unwrap() - lock.lease(&writer.member).await.unwrap();
        assert!((left - 28_000.0).abs() < 1.0, "the silent writer must have 1 s to answer, not {}", 29_000.0 - left);
        assert_eq!(rank(read(&mut lock, &last).await), 2);
        writer.expect_no_message(&lock).await;
        if answers {
            assert_eq!(rank(lock.step("poll", &writer.member, TTL).await), 0);
            assert_eq!(
                rank(lock.step("poll shared", &behind.member, TTL).await),
                1,
                "the writer has answered and blocks the reader"
            );
            assert!(lock.lease(&writer.member).await >= lock.lease(&reader.member).await);
        }
    }
    // As if the writer had not answered within 1 s.
    let _: Value = lock.server.ask(&["ZADD", &lock.key("leases"), "99", &writer.member]).await;
    token(lock.step("poll shared", &behind.member, TTL).await);
    assert!(!lock.waiting().await.contains(&writer.member));
}

/// The first reader lets the others in, and may hang. So the next client polls after 1 s.
#[tokio::test]
async fn a_writer_that_becomes_a_reader_notifies_two_clients() {
    let mut lock = Lock::new().await;
    let (writer, mut first, mut second) = (Peer::gone(), lock.listener().await, lock.listener().await);
    token(lock.step("try", &writer.member, TTL).await);
    for (place, reader) in [&first, &second].into_iter().enumerate() {
        assert_eq!(rank(read(&mut lock, reader).await), place as i64);
        fall_silent(&lock, reader).await;
    }
    assert_eq!(lock.step("renew shared", &writer.member, TTL).await, Said::Yes);
    assert_eq!(first.next_message().await, format!("next {} 0", first.member));
    assert_eq!(second.next_message().await, format!("next {} 1000", second.member));
    token(lock.step("poll shared", &second.member, TTL).await);
    assert!(lock.waiting().await.is_empty(), "the first reader must hold the lock, too");
}

/// The waiter right behind a writer polls when the server may have to ping that writer. The longer the waiter has
/// waited, the more rarely it polls.
#[tokio::test]
async fn the_waiter_behind_a_writer_polls_to_check_the_writer() {
    let mut lock = Lock::new().await;
    let (reader, writer, behind, last) =
        (Peer::gone(), lock.listener().await, lock.listener().await, lock.listener().await);
    token(read(&mut lock, &reader).await);
    lock.busy(&writer).await;
    let soon = look(&mut lock, "wait shared", &behind).await.expect("the reader is right behind the writer");
    assert!((1..=3_001).contains(&soon), "{soon}: the reader must poll when the writer has been silent for 3 s");
    assert_eq!(look(&mut lock, "wait shared", &last).await, None, "the last waiter is not right behind the writer");
    // As if they had waited for 20 s.
    let queue = lock.key("queue");
    let ticket: f64 = lock.server.ask(&["ZSCORE", &queue, &behind.member]).await;
    for (member, earlier) in [(&writer.member, 20_000_001.0), (&behind.member, 20_000_000.0)] {
        let _: Value = lock.server.ask(&["ZADD", &queue, &(ticket - earlier).to_string(), member]).await;
    }
    let soon = look(&mut lock, "poll shared", &behind).await.expect("the reader is right behind the writer");
    assert!(soon >= 10_000, "{soon}");
}

/// Returns after how many milliseconds the waiter should poll, if the answer says so. The lock is shared.
async fn look(lock: &mut Lock, what: &str, peer: &Peer) -> Option<i64> {
    let answer = lock.call(&[(what, &peer.member, TTL)]).await.remove(0);
    let Value::Array(parts) = answer else { panic!("the waiter must stay in the wait queue: {answer:?}") };
    match parts.as_slice() {
        [_, _, _, _, _, Value::Int(soon)] => Some(*soon),
        _ => None,
    }
}

pub(super) async fn step_on(lock: &mut Lock, what: &str, name: &str, member: &str) -> Said {
    let mut call = redis::cmd("EVAL");
    call.arg(SCRIPT).arg(1).arg(name).arg(what).arg(member).arg(TTL).arg("1 host app name");
    said(what, &call.query_async(&mut lock.connection).await.unwrap())
}

/// The script rounds its clock down to milliseconds. So a lease must last through its last millisecond, as a key of Redis does.
#[tokio::test]
async fn no_reader_ends_before_its_ttl() {
    let lock = Lock::new().await;
    let (reader, writer) = (Peer::gone(), Peer::gone());
    let step_at = async |micros: u64, what: &str, peer: &Peer| {
        let time = format!("{{ '{}', '{}' }}", 2_000_000_000 + micros / 1_000_000, micros % 1_000_000);
        let clock = format!("function(name, ...) return name == 'TIME' and {time} or redis.call(name, ...) end");
        let script = SCRIPT.replace("local call = redis.call", &format!("local call = {clock}"));
        let (owner, ttl) = (lock.key("owner"), TTL.to_string());
        said(what, &lock.server.ask(&["EVAL", &script, "1", &owner, what, &peer.member, &ttl, "1 host app name"]).await)
    };
    token(step_at(900, "try shared", &reader).await);
    rank(step_at(TTL * 1000 + 899, "try", &writer).await);
    token(step_at(TTL * 1000 + 1000, "try", &writer).await);
}

/// The locker of a waiting writer answers the server's ping by itself.
#[tokio::test]
async fn a_live_writer_keeps_its_position() {
    let mut lock = Lock::new().await;
    let reader = Peer::gone();
    let locker = tasklock::connect(lock.server.url()).await.unwrap();
    let key = "{tasklock:job}:1:owner";
    token(step_on(&mut lock, "wait shared", key, &reader.member).await);
    let observer = tasklock::connect(lock.server.url()).await.unwrap();
    let waiting = wait_queue::waiting(&locker, "job", &observer, 0).await;
    let members: Vec<String> = lock.server.ask(&["ZRANGE", "{tasklock:job}:1:queue", "0", "-1"]).await;
    let leases = "{tasklock:job}:1:leases";
    let lease: f64 = lock.server.ask(&["ZSCORE", leases, &members[0]]).await;
    let silent = lease - 10_000.0;
    let _: Value = lock.server.ask(&["ZADD", leases, &silent.to_string(), &members[0]]).await;
    // Other readers come and go until the writer has answered. Without an answer, they would remove it from the queue.
    let answered = async {
        loop {
            let behind = Peer::gone();
            assert_eq!(
                rank(step_on(&mut lock, "wait shared", key, &behind.member).await),
                1,
                "the writer no longer blocks the reader"
            );
            assert_eq!(step_on(&mut lock, "leave", key, &behind.member).await, Said::No);
            let now: f64 = lock.server.ask(&["ZSCORE", leases, &members[0]]).await;
            if now > silent + 5_000.0 {
                return;
            }
        }
    };
    tokio::time::timeout(PATIENCE, answered).await.expect("the locker answers the ping");
    assert_eq!(step_on(&mut lock, "leave", key, &reader.member).await, Said::Yes);
    waiting.await.unwrap().unwrap().release().await.unwrap();
}

/// When a waiting writer gives up, the readers behind it get the lock.
#[tokio::test]
async fn readers_get_the_lock_when_a_waiting_writer_gives_up() {
    let mut lock = Lock::new().await;
    for leave in ["leave", "withdraw"] {
        let (reader, writer, mut behind) = (Peer::gone(), Peer::gone(), lock.listener().await);
        token(read(&mut lock, &reader).await);
        lock.busy(&writer).await;
        rank(read(&mut lock, &behind).await);
        assert_eq!(lock.step(leave, &writer.member, 0).await, Said::No);
        behind.next_grant().await;
        lock.leave(&behind).await;
        lock.leave(&reader).await;
    }
}

/// Exclusive locks, shared locks and permits.
#[tokio::test]
async fn modes_exclude_each_other() {
    let mut lock = Lock::new().await;
    for held in ["try", "try shared", "try of9"] {
        let holder = Peer::gone();
        token(lock.step(held, &holder.member, TTL).await);
        for requested in ["try", "try shared", "try of9"] {
            let said = lock.step(requested, &Peer::gone().member, TTL).await;
            let beside = requested == held && held != "try";
            assert_eq!(matches!(said, Said::Granted(_)), beside, "{requested} beside {held}: {said:?}");
        }
        lock.step("revoke", "", 0).await;
        assert_eq!(lock.owner().await, None);
    }
}

/// A permit is free as soon as its lease has expired, and goes to the first waiter.
#[tokio::test]
async fn a_free_permit_goes_to_the_first_waiter() {
    let mut lock = Lock::new().await;
    let (one, two) = (Peer::gone(), Peer::gone());
    let (mut first, mut second) = (lock.listener().await, lock.listener().await);
    token(lock.step("wait of2", &one.member, TTL).await);
    token(lock.step("wait of2", &two.member, TTL).await);
    assert_eq!(rank(lock.step("wait of2", &first.member, TTL).await), 0);
    assert_eq!(rank(lock.step("wait of2", &second.member, TTL).await), 1);
    // There is one more permit for a caller that allows three, but the caller may not overtake the waiters.
    assert_eq!(rank(lock.step("try of3", &Peer::gone().member, TTL).await), -1);
    expire_one(&lock, &one).await;
    assert_eq!(rank(lock.step("try of2", &Peer::gone().member, TTL).await), -1);
    first.next_grant().await;
    second.expect_no_message(&lock).await;
    assert_eq!(lock.leave(&two).await, Said::Yes);
    second.next_grant().await;
    assert_eq!(lock.step("revoke", first.lease_id(), 0).await, Said::Yes);
    assert_eq!(lock.step("renew", &first.member, TTL).await, Said::No);
    assert_eq!(lock.step("renew", &second.member, TTL).await, Said::Yes, "the second lease was revoked, too");
}

/// A withdrawal that arrives before its acquisition, and one that arrives after it.
#[tokio::test]
async fn a_withdrawn_reader_gets_no_lease() {
    let mut lock = Lock::new().await;
    for ask in ["wait shared", "wait of1"] {
        let (late, next) = (Peer::gone(), Peer::gone());
        assert_eq!(lock.step("withdraw", &late.member, 0).await, Said::No);
        assert_eq!(lock.step(ask, &late.member, TTL).await, Said::Withdrawn);
        token(lock.step(ask, &next.member, TTL).await);
        assert_eq!(lock.step(ask, &late.member, TTL).await, Said::Withdrawn);
        assert_eq!(lock.step("withdraw", &next.member, 0).await, Said::Yes);
        assert_eq!(lock.owner().await, None);
    }
}

/// Counts the commands of an uncontended lock at the server.
#[tokio::test]
async fn an_exclusive_lock_needs_no_commands_for_other_modes() {
    let mut lock = Lock::new().await;
    let peer = Peer::gone();
    let expected: [(&str, &[(&str, u64)]); 3] = [
        ("wait", &[("exists", 1), ("set", 2), ("time", 1)]),
        ("renew", &[("get", 1), ("pexpire", 1)]),
        ("leave", &[("del", 1), ("exists", 1), ("get", 1)]),
    ];
    for (what, cost) in expected {
        lock.server.reset_counts().await;
        lock.step(what, &peer.member, TTL).await;
        let mut counts = lock.server.counts().await;
        for own in ["eval", "config|resetstat", "info", "client|setinfo", "hello"] {
            counts.remove(own);
        }
        let counts: Vec<_> = counts.iter().map(|(name, calls)| (name.as_str(), *calls)).collect();
        assert_eq!(counts, cost, "{what}");
    }
}
