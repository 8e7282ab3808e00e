//! The lock script with several locks in one call: it acquires all of them, or none.

use std::assert_matches;

use tasklock::redis::{self, Value};
use tasklock_tests::script::{Lock, Peer, SCRIPT, Said, TTL, said};

use super::modes::{rank, step_on, token};

const NAMES: [&str; 3] = ["{set}a:1:owner", "{set}b:1:owner", "{set}c:1:owner"];

/// Sends one call for several locks, with one member for each.
async fn all(lock: &mut Lock, what: &str, peers: &[Peer; 3]) -> Vec<Said> {
    let mut call = redis::cmd("EVAL");
    call.arg(SCRIPT).arg(NAMES.len()).arg(&NAMES);
    for peer in peers {
        call.arg(what).arg(&peer.member).arg(TTL).arg("1 host app name");
    }
    let Value::Array(answers) = call.query_async(&mut lock.connection).await.unwrap() else { panic!("no answers") };
    answers.iter().map(|answer| said(what, answer)).collect()
}

async fn one(lock: &mut Lock, what: &str, name: &str, peer: &Peer) -> Said {
    step_on(lock, what, name, &peer.member).await
}

async fn revoke(lock: &mut Lock, name: &str) {
    step_on(lock, "revoke", name, "").await;
}

fn three() -> [Peer; 3] {
    [Peer::gone(), Peer::gone(), Peer::gone()]
}

fn are_granted(said: &[Said]) -> bool {
    said.iter().all(|said| matches!(said, Said::Granted(_)))
}

/// In each mode. A repeated request gets the same answer.
#[tokio::test]
async fn several_locks_are_acquired_together_or_not_at_all() {
    let mut lock = Lock::new().await;
    for what in ["all", "all shared", "all of1"] {
        let (mine, others) = (three(), three());
        let said = all(&mut lock, what, &mine).await;
        assert!(are_granted(&said), "{what}: {said:?}");
        assert_eq!(all(&mut lock, what, &mine).await, said, "a repeated request got another answer");
        if what == "all shared" {
            assert!(are_granted(&all(&mut lock, what, &others).await), "readers share");
            for (name, peer) in NAMES.iter().zip(&others) {
                assert_eq!(one(&mut lock, "leave", name, peer).await, Said::Yes);
            }
        } else {
            let said = all(&mut lock, what, &others).await;
            assert!(said.iter().all(|said| matches!(said, Said::Busy { .. })), "{what}: {said:?}");
        }
        assert_eq!(one(&mut lock, "leave", NAMES[0], &mine[0]).await, Said::Yes);
        assert_eq!(one(&mut lock, "leave", NAMES[2], &mine[2]).await, Said::Yes);
        let said = all(&mut lock, "all", &others).await;
        assert_eq!((&said[0], &said[2]), (&Said::No, &Said::No), "{what}");
        assert_matches!(said[1], Said::Busy { .. }, "{what}: {said:?}");
        token(one(&mut lock, "try", NAMES[0], &Peer::gone()).await);
        // The rest of a set stays held if its request is repeated, because the holder may have missed the first answer.
        let said = all(&mut lock, what, &mine).await;
        assert_matches!(said[..], [Said::Busy { .. }, Said::No, Said::No], "{what}: {said:?}");
        assert_matches!(one(&mut lock, "try", NAMES[1], &Peer::gone()).await, Said::Busy { .. }, "{what}");
        token(one(&mut lock, "try", NAMES[2], &Peer::gone()).await);
        for name in NAMES {
            revoke(&mut lock, name).await;
        }
    }
}

#[tokio::test]
async fn a_set_with_a_withdrawn_member_gets_no_lock() {
    let (mut lock, mine) = (Lock::new().await, three());
    one(&mut lock, "withdraw", NAMES[1], &mine[1]).await;
    assert_eq!(all(&mut lock, "all", &mine).await, [Said::No, Said::Withdrawn, Said::No]);
}

/// An acquisition of several locks does not overtake a waiter for one of them.
#[tokio::test]
async fn a_set_of_locks_overtakes_no_waiter() {
    let mut lock = Lock::new().await;
    let (holder, mut waiter, mine) = (Peer::gone(), lock.listener().await, three());
    token(one(&mut lock, "try", NAMES[1], &holder).await);
    rank(one(&mut lock, "wait", NAMES[1], &waiter).await);
    let _: Value = lock.server.ask(&["DEL", NAMES[1]]).await;
    assert_matches!(all(&mut lock, "all", &mine).await[..], [Said::No, Said::Busy { .. }, Said::No]);
    waiter.next_grant().await;
    assert_eq!(one(&mut lock, "leave", NAMES[1], &waiter).await, Said::Yes);
    // A dead waiter does not block the set.
    token(one(&mut lock, "try", NAMES[1], &holder).await);
    rank(one(&mut lock, "wait", NAMES[1], &Peer::gone()).await);
    let _: Value = lock.server.ask(&["DEL", NAMES[1]]).await;
    assert!(are_granted(&all(&mut lock, "all", &mine).await));
}

/// One acquisition was withdrawn, or one key has another type: no lock of the set is acquired.
#[tokio::test]
async fn a_set_with_an_unusable_key_acquires_nothing() {
    let mut lock = Lock::new().await;
    let mine = three();
    assert_eq!(one(&mut lock, "withdraw", NAMES[2], &mine[2]).await, Said::No);
    assert_eq!(all(&mut lock, "all", &mine).await, [Said::No, Said::No, Said::Withdrawn]);
    let _: Value = lock.server.ask(&["LPUSH", NAMES[1], "x"]).await;
    let said = all(&mut lock, "all", &three()).await;
    assert!(said.iter().all(|said| matches!(said, Said::Failed(why) if why.contains("WRONGTYPE"))), "{said:?}");
    assert_eq!(lock.server.ask::<i64>(&["EXISTS", NAMES[0], NAMES[2]]).await, 0);
}
