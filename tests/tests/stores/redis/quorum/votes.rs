//! Votes for a lease that come late, get lost with a node, or are repeated.

use std::{
    assert_matches,
    time::{Duration, UNIX_EPOCH},
};

use tasklock::{
    LossReason, QuorumConfig, Renew,
    backend::{AcquireReply, AsyncLock, Claim, Clock, ReleaseReply, RenewReply},
    connect,
    keys::Key,
    locks::ReleaseOutcome,
    redis,
};
use tasklock_tests::{
    eventually,
    script::QUORUM_SCRIPT,
    servers::{RedisQuorum, RedisServer},
    soon,
    wait_queue::got,
};

use super::faults::{ALL, LONG, granted, locker, most, request, vote_of_unknown_client, waiting};

/// Votes that arrive after the attempt has failed are withdrawn, long before they expire.
#[tokio::test]
async fn late_votes_are_withdrawn() {
    let quorum = RedisQuorum::start("max_ttl=24h&ttl=2h&timeout=2s").await;
    let lock = quorum.client().await;
    // Otherwise the attempt would fail at the check of the format, or find a node without a connection, before any vote.
    let mut other = request(LONG);
    other.key = Key::new("other").unwrap();
    let all_have_voted = async || !quorum.votes(&ALL, "other").await.contains(&String::new());
    eventually("a first attempt", async || lock.try_acquire(&other).await.is_ok() && all_have_voted().await).await;
    for node in &quorum.nodes[..3] {
        node.pause();
    }
    let error = soon("the try ends with an error", lock.try_acquire(&request(LONG))).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    eventually("the votes of the failed attempt are released", async || most(&quorum, &[3, 4]).await == 0).await;
    for node in &quorum.nodes[..3] {
        node.resume();
    }
    eventually("late votes are released, too", async || {
        let counters = async |node: &usize| quorum.nodes[*node].keys().await.contains_key("{tasklock:job}:1:ballots");
        counters(&0).await && counters(&1).await && counters(&2).await && most(&quorum, &ALL).await == 0
    })
    .await;
    let granted = async || matches!(lock.try_acquire(&request(LONG)).await, Ok(AcquireReply::Granted(_)));
    eventually("the lock can be acquired", granted).await;
}

/// The first holder has three votes, and one of these nodes loses its data. If that node voted again at once, there
/// would be two holders. The second round shows this: it declares the node new, so the node does not wait.
#[tokio::test]
async fn without_quarantine_there_would_be_two_holders() {
    for waits in [true, false] {
        let quorum = RedisQuorum::start("max_ttl=60s").await;
        let (first, second) = (quorum.client().await, quorum.client().await);
        // Other votes at two nodes, so that the first holder gets only three.
        let ballot = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_micros()).unwrap();
        for node in [3, 4] {
            vote_of_unknown_client(&quorum, node, "try", ballot).await;
        }
        let held = request(Duration::from_secs(55));
        let until = held.until(held.first_sent);
        granted(&first, &held).await;
        for node in [3, 4] {
            vote_of_unknown_client(&quorum, node, "leave", ballot).await;
        }
        quorum.nodes[0].kill();
        quorum.nodes[0].restart_empty();
        if !waits {
            let one = quorum.nodes[0].connection().await;
            let mut call = redis::cmd("EVAL");
            call.arg(QUORUM_SCRIPT).arg(1).arg("tasklock:1:boot").arg(60_000).arg(0).arg("found");
            call.arg("").arg(0).arg(0).arg("").arg("").arg(0);
            let marked: i64 = call.query_async(&mut one.clone()).await.unwrap();
            assert_eq!(marked, 1);
        }
        let is_granted_again = async || {
            let other_request = request(Duration::from_secs(10));
            matches!(second.try_acquire(&other_request).await, Ok(AcquireReply::Granted(_)))
        };
        if waits {
            let has_received = async || {
                assert!(!is_granted_again().await, "two holders");
                quorum.nodes[0].keys().await.contains_key("tasklock:1:boot")
            };
            eventually("the node without its vote has received the renewal", has_received).await;
            // The holder has no majority left, but no other client can have one. So the renewal fails with a retryable
            // error, and the holder relies on its deadline.
            let renewed = first.renew(&[Claim::of(&held)]).await;
            assert_matches!(&renewed[..], [Err(error)] if error.is_retryable());
        } else {
            eventually("without quarantine, there must be two holders", is_granted_again).await;
        }
        assert!(Clock::current().now() < until, "the first lease must still be valid, or the test shows nothing");
    }
}

/// One node has never voted for the lease, and one has lost its vote in a restart. Together they must not count as a
/// majority that reports the lease as lost.
#[tokio::test]
async fn a_node_that_lost_its_vote_does_not_end_a_lease() {
    let nodes: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    let hosts: Vec<_> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.port())).collect();
    let url = format!("redis-quorum://{}", hosts.join(","));
    assert_eq!(QuorumConfig::from_url(&url).unwrap().found().await.unwrap(), 3);
    let lock = connect(&url).await.unwrap();
    let scripts = async |rule| nodes[2].ask::<redis::Value>(&["ACL", "SETUSER", "default", rule]).await;
    scripts("-@scripting").await;
    let held = lock.key("job").renew(Renew::Off).acquire().await.unwrap();
    scripts("+@scripting").await;
    nodes[1].kill();
    nodes[1].restart_empty();
    eventually("the client has found the restarted server", async || {
        let _ = lock.ping().await;
        nodes[1].counts().await.keys().any(|command| command.starts_with("eval"))
    })
    .await;
    assert!(held.is_held());
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::Released);
}

/// A renewal restores the vote of a node that was down or has lost its data, while another client waits.
#[tokio::test]
async fn renewals_restore_lost_votes() {
    let quorum = RedisQuorum::start("max_ttl=3s&ttl=3s").await;
    let (here, there) = (locker(&quorum).await, locker(&quorum).await);
    quorum.nodes[4].kill();
    let held = here.key("job").renew(Renew::Every(Duration::from_millis(200))).acquire().await.unwrap();
    eventually("four nodes have the vote", async || most(&quorum, &ALL[..4]).await == 4).await;
    quorum.nodes[4].restart_empty();
    let waiter = waiting(&there);
    eventually("five nodes have the vote", async || most(&quorum, &ALL).await == 5).await;
    // Each node loses its data in turn, so that none of the first votes is left.
    for node in &quorum.nodes {
        node.kill();
        node.restart_empty();
        eventually("five nodes have the vote again", async || most(&quorum, &ALL).await == 5).await;
        assert!(held.is_held());
    }
    let token = held.fencing_token();
    assert!(!waiter.is_finished());
    held.release().await.unwrap();
    assert!(got(waiter).await.fencing_token() > token);
}

/// Renewals do not restore the votes of a broken lock. The holder learns that the lock is lost.
#[tokio::test]
async fn renewals_do_not_restore_a_broken_lock() {
    let quorum = RedisQuorum::start("").await;
    let (here, there) = (locker(&quorum).await, locker(&quorum).await);
    let held = here.key("job").renew(Renew::Every(Duration::from_millis(200))).acquire().await.unwrap();
    assert!(there.break_lock("job").await.unwrap());
    assert_eq!(soon("the holder is notified of the loss", held.lost()).await, LossReason::Revoked);
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
    eventually("no vote is left", async || most(&quorum, &ALL).await == 0).await;
}

/// A repeated request returns the same token. A repeated release finds no lease.
#[tokio::test]
async fn a_repeated_request_returns_the_same_token() {
    let quorum = RedisQuorum::start("").await;
    let lock = quorum.client().await;
    let held = request(Duration::from_secs(20));
    let token = granted(&lock, &held).await;
    quorum.nodes[2].kill();
    assert_eq!(granted(&lock, &held).await, token);
    assert_matches!(lock.release(&Claim::of(&held)).await, Ok(ReleaseReply::Released));
    assert_matches!(lock.release(&Claim::of(&held)).await, Ok(ReleaseReply::NotHeld));
    assert!(granted(&lock, &request(Duration::from_secs(20))).await > token);
}

/// The core does not release a lost lease, so the backend must forget it by itself.
#[tokio::test]
async fn a_lost_lease_is_forgotten() {
    let quorum = RedisQuorum::start("").await;
    let (lock, other) = (quorum.client().await, quorum.client().await);
    let request = request(Duration::from_secs(60));
    let token = granted(&lock, &request).await;
    let broken = other.extensions().revoke.unwrap().revoke(&request.key, None).await.unwrap();
    assert!(broken, "the lock had a holder");
    let mut claim = Claim::of(&request);
    claim.token = Some(token);
    let renewed = soon("an answer", lock.renew(&[claim])).await;
    assert_matches!(renewed[..], [Ok(RenewReply::NotHeld)]);
    let seen = format!("{lock:?}");
    assert!(seen.contains("acquisitions: 0"), "{seen}");
}
