//! The Lua script of a quorum node. Each test covers an order of events in which a simpler script would fail.

use std::assert_matches;

use tasklock::redis::{self, PushKind, Value, aio::MultiplexedConnection};
use tasklock_tests::{
    eventually,
    script::QUORUM_SCRIPT,
    servers::{RedisServer, RedisSettings, patient},
    soon,
};

const TTL: u64 = 20_000;
const LONGEST: u64 = 60_000;
/// The lease IDs of three acquisitions, and the ID of a client.
const A: &str = "000000000000000000000000000000aa";
const B: &str = "000000000000000000000000000000bb";
const C: &str = "000000000000000000000000000000cc";
const CLIENT: &str = "00112233445566778899aabbccddeeff";

/// A node, and the steps that clients send to it for one lock.
struct Node {
    server: RedisServer,
    longest: u64,
    durable: u8,
    /// The node's clock at the start. Small ballots are added to it, because real ballots follow the clock, too.
    start: u64,
}

/// Smaller ballots are relative to [`Node::start`].
const SMALL: u64 = 1_000;
/// How long a node keeps the counter of an unused lock.
const HOUR: u64 = 3_600_000;

#[derive(PartialEq, Debug)]
enum Said {
    Yes,
    No,
    /// No vote: the lease ID that has the vote (empty if there is none), and the ballot counter.
    Stands(String, u64),
    Quarantined(u64),
    Other(Value),
}

impl Node {
    /// A node that is declared new, so that it votes at once.
    async fn new() -> Self {
        let node = Node::unmarked(RedisServer::start()).await;
        assert_eq!(node.found().await, Said::Yes);
        node
    }

    async fn unmarked(server: RedisServer) -> Self {
        let start = clock_of(&server).await;
        Node { server, longest: LONGEST, durable: 0, start }
    }

    async fn call(
        &self,
        connection: &mut MultiplexedConnection,
        what: &str,
        lease_id: &str,
        ballot: u64,
        ttl: u64,
    ) -> Said {
        let mut call = redis::cmd("EVAL");
        let ballot = if ballot < SMALL { self.start + ballot } else { ballot };
        call.arg(QUORUM_SCRIPT).arg(1).arg("{job}:1:vote").arg(self.longest).arg(self.durable);
        // `forgo` is a `drop` of a client that no longer waits.
        let (what, client, since) = match what {
            "wait" | "poll" | "leave" => (what, CLIENT, ballot),
            "forgo" => ("drop", CLIENT, 0),
            // The client has seen the counter 50, or any counter.
            "mend after 50" => ("mend", "", self.start + 50),
            "mend" => (what, "", i64::MAX.unsigned_abs()),
            what => (what, "", 0),
        };
        call.arg(what).arg(lease_id).arg(ballot).arg(ttl).arg("1 host app me").arg(client).arg(since);
        match said(call.query_async(connection).await.unwrap()) {
            Said::Stands(by, counter) if (self.start..self.start + SMALL).contains(&counter) => {
                Said::Stands(by, counter - self.start)
            }
            said => said,
        }
    }

    async fn step(&self, what: &str, lease_id: &str, ballot: u64) -> Said {
        self.call(&mut self.server.connection().await, what, lease_id, ballot, TTL).await
    }

    async fn found(&self) -> Said {
        self.step("found", "", 0).await
    }

    async fn ttl(&self) -> i64 {
        self.server.ask(&["PTTL", "{job}:1:vote"]).await
    }

    async fn set_ttl(&self, ms: u64) {
        let _: i64 = self.server.ask(&["PEXPIRE", "{job}:1:vote", &ms.to_string()]).await;
    }

    /// Deletes the vote, as if it had expired.
    async fn expire(&self) {
        let _: i64 = self.server.ask(&["DEL", "{job}:1:vote"]).await;
    }

    async fn clock(&self) -> u64 {
        clock_of(&self.server).await
    }

    async fn until_it_votes(&self) {
        eventually("the node votes again", async || !matches!(self.step("try", B, 0).await, Said::Quarantined(_)))
            .await;
    }
}

/// In microseconds.
async fn clock_of(server: &RedisServer) -> u64 {
    let (seconds, micros): (u64, u64) = server.ask(&["TIME"]).await;
    seconds * 1_000_000 + micros
}

fn said(answer: Value) -> Said {
    let text = |value: &Value| match value {
        Value::BulkString(bytes) => String::from_utf8_lossy(bytes).split(' ').next().unwrap_or_default().to_owned(),
        other => panic!("{other:?}"),
    };
    match answer {
        Value::Int(1) => Said::Yes,
        Value::Int(0) => Said::No,
        Value::Array(parts) => match parts.as_slice() {
            [Value::Int(-1), _, Value::Int(left), _] => Said::Quarantined(u64::try_from(*left).unwrap()),
            [Value::Int(counter), record, _, _] => Said::Stands(text(record), u64::try_from(*counter).unwrap()),
            _ => Said::Other(Value::Array(parts)),
        },
        other => Said::Other(other),
    }
}

fn low(counter: u64) -> Said {
    Said::Stands(String::new(), counter)
}

fn held(by: &str, counter: u64) -> Said {
    Said::Stands(by.to_owned(), counter)
}

/// Otherwise a lost reply would lock out its own acquisition, and a deadline counted from the second request would
/// outlive the vote.
#[tokio::test]
async fn a_repeated_ballot_gets_the_same_answer_and_the_full_ttl() {
    let node = Node::new().await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    node.set_ttl(5_000).await;
    assert_eq!(node.step("poll", A, 10).await, Said::Yes);
    assert!(node.ttl().await > 15_000);
    // But a late request does not shorten a vote that was renewed meanwhile.
    node.set_ttl(50_000).await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    assert!(node.ttl().await > 40_000);
}

/// Votes for one lease ID under two ballots do not add up to a majority. Otherwise a later token might be lower.
#[tokio::test]
async fn a_vote_counts_for_its_own_ballot_only() {
    let node = Node::new().await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    assert_eq!(node.step("try", A, 12).await, held(A, 10), "the vote belongs to ballot 10");
    assert_eq!(node.step("renew", A, 12).await, held(A, 10));
    assert_eq!(node.step("drop", A, 10).await, Said::Yes);
    assert_eq!(node.step("try", A, 12).await, Said::Yes);
    assert_eq!(node.step("try", B, 12).await, held(A, 12), "the counter was lost with the vote");
}

#[tokio::test]
async fn a_node_votes_only_for_higher_ballots() {
    let node = Node::new().await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    node.expire().await;
    for ballot in [9, 10] {
        assert_eq!(node.step("try", B, ballot).await, low(10), "the ballot is not above the last vote");
    }
    assert_eq!(node.step("try", B, 11).await, Said::Yes);
}

/// There may be any number of keys, so a node deletes old counters. Ballots follow the clock, so they still rise.
#[tokio::test]
async fn counters_expire_after_an_hour_and_ballots_still_rise() {
    let node = Node::new().await;
    let kept = async || node.server.ask::<u64>(&["PTTL", "{job}:1:ballots"]).await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    assert!((HOUR / 2..=HOUR + 1).contains(&kept().await), "{} ms", kept().await);
    assert_eq!(node.step("leave", A, 10).await, Said::Yes);
    let old = node.clock().await - HOUR * 1000;
    let _: i64 = node.server.ask(&["DEL", "{job}:1:ballots"]).await;
    let Said::Stands(_, floor) = node.step("try", B, old).await else {
        panic!("the node may have voted for a higher ballot")
    };
    assert_eq!(node.step("try", B, floor + 1).await, Said::Yes, "one more attempt is enough");
    assert_eq!(node.step("leave", B, floor + 1).await, Said::Yes);
    // The ballot of a client whose clock is ahead.
    let ahead = node.clock().await + 10 * HOUR * 1000;
    assert_eq!(node.step("try", A, ahead).await, Said::Yes);
    assert!(kept().await > 10 * HOUR, "{} ms", kept().await);
}

/// Otherwise a late or duplicated acquisition would take the lock after its client has released it.
#[tokio::test]
async fn an_acquisition_after_its_release_gets_no_vote() {
    let node = Node::new().await;
    for end in ["leave", "drop"] {
        let ballot = if end == "leave" { 10 } else { 20 };
        assert_eq!(node.step(end, A, ballot).await, Said::No);
        for late in ["try", "wait", "poll", "renew"] {
            assert_eq!(node.step(late, A, ballot).await, low(ballot), "{late} after {end}");
        }
    }
    assert_eq!(node.step("mend", A, 10).await, Said::No, "a released vote was restored");
    // A release also ends the lower ballots of its lease ID.
    assert_eq!(node.step("try", A, 30).await, Said::Yes);
    assert_eq!(node.step("leave", A, 35).await, Said::Yes);
    assert_eq!(node.step("try", A, 35).await, low(35));
}

#[tokio::test]
async fn a_release_ends_only_its_own_vote() {
    let node = Node::new().await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    assert_eq!(node.step("leave", B, 99).await, Said::No);
    assert_eq!(node.step("leave", A, 9).await, Said::No, "a late release of an earlier ballot ended the vote");
    assert_eq!(node.step("renew", A, 10).await, Said::Yes);
    assert_eq!(node.step("leave", A, 10).await, Said::Yes);
    assert_eq!(node.step("leave", A, 10).await, Said::No);
}

/// A node that has missed the acquisition votes when it receives the renewal.
#[tokio::test]
async fn a_renewal_gets_the_vote_of_a_node_that_missed_the_acquisition() {
    let node = Node::new().await;
    assert_eq!(node.step("renew", A, 10).await, Said::Yes);
    node.set_ttl(5_000).await;
    assert_eq!(node.step("renew", A, 10).await, Said::Yes);
    assert!(node.ttl().await > 15_000);
    assert_eq!(node.step("try", B, 11).await, held(A, 10));
    // After another lease has had the vote, a renewal with a lower ballot is refused.
    node.expire().await;
    assert_eq!(node.step("try", B, 11).await, Said::Yes);
    node.expire().await;
    assert_eq!(node.step("renew", A, 10).await, low(11));
}

/// Attempts of other clients raise the counters of nodes that lack the holder's vote. Without `mend`, a long lease
/// would lose one node for good with each restart.
#[tokio::test]
async fn a_confirmed_holder_regains_a_vote_below_the_counter() {
    let node = Node::new().await;
    assert_eq!(node.step("try", B, 50).await, Said::Yes);
    assert_eq!(node.step("mend", A, 10).await, Said::No, "another client has the vote");
    assert_eq!(node.step("drop", B, 50).await, Said::Yes);
    assert_eq!(node.step("renew", A, 10).await, low(50));
    assert_eq!(node.step("mend", A, 10).await, Said::Yes);
    assert_eq!(node.step("try", B, 60).await, held(A, 50));
    // `mend` does not lower the counter.
    assert_eq!(node.step("leave", A, 10).await, Said::Yes);
    assert_eq!(node.step("try", B, 50).await, low(50));
    // A lease with a higher ballot was held and released here, so `mend` is refused.
    assert_eq!(node.step("try", B, 60).await, Said::Yes);
    assert_eq!(node.step("leave", B, 60).await, Said::Yes);
    assert_eq!(node.step("mend", A, 20).await, Said::No, "another client has held the lock since");
}

/// A vote that has expired leaves only its counter behind, but may have belonged to a holder.
#[tokio::test]
async fn a_mend_is_refused_if_the_counter_has_risen() {
    let node = Node::new().await;
    assert_eq!(node.step("drop", B, 50).await, Said::No);
    assert_eq!(node.step("mend after 50", A, 10).await, Said::Yes);
    node.set_ttl(0).await;
    assert_eq!(node.step("try", C, 51).await, Said::Yes);
    node.set_ttl(0).await;
    assert_eq!(node.step("mend after 50", A, 10).await, Said::No);
}

/// Returns a node at which A has renewed the ballot 10, after a failed try with the ballot 50. A's reservation does not expire.
async fn reserved_for_a_mend() -> Node {
    let node = Node::new().await;
    assert_eq!(node.step("drop", B, 50).await, Said::No);
    let is_reserved = async || {
        assert_eq!(node.step("renew", A, 10).await, low(50));
        node.server.ask::<bool>(&["PEXPIRE", "{job}:1:next", "600000"]).await
    };
    eventually("a renewal reserves the vote", is_reserved).await;
    node
}

#[tokio::test]
async fn a_reservation_lets_a_mend_pass_failed_tries() {
    let node = reserved_for_a_mend().await;
    assert_ne!(node.step("try", B, 60).await, Said::Yes);
    assert_eq!(node.step("drop", B, 60).await, Said::No);
    assert_eq!(node.step("mend after 50", A, 10).await, Said::Yes);
}

/// A late copy of the renewal reserves the vote again, after a later holder.
#[tokio::test]
async fn a_reservation_lets_no_mend_pass_a_later_vote() {
    let node = reserved_for_a_mend().await;
    assert_eq!(node.step("renew", C, 60).await, Said::Yes);
    node.expire().await;
    assert_eq!(node.step("mend after 50", A, 10).await, Said::No);
    assert_eq!(node.step("renew", A, 10).await, low(60));
    assert_eq!(node.step("mend after 50", A, 10).await, Said::No);
}

#[tokio::test]
async fn a_reservation_ends_with_its_lease() {
    for steps in [&["leave", "renew"][..], &["drop"], &["mend after 50", "revoke"]] {
        let node = reserved_for_a_mend().await;
        for step in steps {
            node.step(step, A, 10).await;
        }
        assert_eq!(node.step("try", B, 60).await, Said::Yes, "{steps:?}");
    }
}

/// A node without its data may have voted for any lease. So it does not vote for the longest ttl, not even for a
/// renewal. After that its ballots start at its clock, above all earlier ones.
#[tokio::test]
async fn a_node_that_has_lost_its_data_waits_and_starts_at_its_clock() {
    let mut node = Node::new().await;
    node.longest = 1_000;
    let before = node.clock().await;
    assert_eq!(node.step("try", A, before).await, Said::Yes);
    node.server.kill();
    node.server.restart_empty();
    let Said::Quarantined(left) = node.step("try", B, before + 60_000_000).await else { panic!("voted") };
    assert!(left <= LONGEST, "{left}");
    let longest = u64::try_from(node.server.ask::<i64>(&["PTTL", "{job}:1:vote"]).await.max(0)).unwrap();
    assert_eq!(longest, 0, "the node has no vote");
    assert_matches!(node.step("renew", A, before).await, Said::Quarantined(_), "a renewal is a vote");
    assert_eq!(node.step("mend", A, before).await, Said::No, "an old vote was restored");
    node.until_it_votes().await;
    let Said::Stands(_, counter) = node.step("try", B, before).await else { panic!("voted for less") };
    assert!(counter > before, "{counter}");
    assert_eq!(node.step("try", B, counter + 1).await, Said::Yes);
}

/// A snapshot has the boot mark, but not the votes since then.
#[tokio::test]
async fn a_node_with_old_data_waits_too() {
    let server = RedisServer::with(RedisSettings::default());
    let mut node = Node::unmarked(server).await;
    node.longest = 1_000;
    assert_eq!(node.found().await, Said::Yes);
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    assert_eq!(node.step("leave", A, 10).await, Said::Yes);
    let _: Value = node.server.ask(&["SAVE"]).await;
    assert_eq!(node.step("try", A, 20).await, Said::Yes);
    node.server.kill();
    node.server.restart();
    let mark: Option<String> = node.server.ask(&["GET", "tasklock:1:boot"]).await;
    assert!(mark.is_some(), "the snapshot has the mark");
    assert_matches!(node.step("try", B, 15).await, Said::Quarantined(_), "the node has voted for ballot 20");
    node.until_it_votes().await;
    assert_matches!(node.step("try", B, 15).await, Said::Stands(..), "voted for less than before");
}

/// A node that writes each vote to disk before it replies need not wait. It waits only if its data was deleted.
#[tokio::test]
async fn a_node_that_loses_nothing_does_not_wait() {
    let mut node = Node::unmarked(RedisServer::durable()).await;
    node.durable = 1;
    assert_eq!(node.found().await, Said::Yes);
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    node.server.kill();
    node.server.restart();
    assert_eq!(node.step("try", B, 11).await, held(A, 10));
    assert_eq!(node.step("leave", A, 10).await, Said::Yes);
    assert_eq!(node.step("try", B, 11).await, Said::Yes);
    let _: Value = node.server.ask(&["FLUSHALL"]).await;
    assert_matches!(node.step("try", A, 12).await, Said::Quarantined(_), "the boot mark was deleted");
}

#[tokio::test]
async fn an_emptied_node_waits() {
    let node = Node::new().await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    let _: Value = node.server.ask(&["FLUSHALL"]).await;
    assert_matches!(node.step("try", B, u64::MAX >> 12).await, Said::Quarantined(_));
    assert_eq!(node.found().await, Said::No, "a node that waits is not new");
    assert_matches!(node.step("try", B, u64::MAX >> 12).await, Said::Quarantined(_));
}

/// The longest ttl of all clients counts, even if the node learns it after the restart.
#[tokio::test]
async fn a_node_waits_for_the_longest_ttl_of_all_clients() {
    let mut node = Node::unmarked(RedisServer::start()).await;
    node.longest = 100;
    assert_matches!(node.step("try", A, 10).await, Said::Quarantined(left) if left <= 100);
    node.longest = 3_600_000;
    assert_matches!(node.step("try", A, 10).await, Said::Quarantined(left) if left > 3_000_000);
    node.longest = 100;
    assert_matches!(node.step("try", A, 10).await, Said::Quarantined(left) if left > 3_000_000);
}

/// A broken lock is not renewed and not mended, and the next ballot is above it.
#[tokio::test]
async fn a_broken_lock_is_not_renewed() {
    let node = Node::new().await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    assert_eq!(node.step("revoke", B, 0).await, Said::No, "another lease was revoked");
    assert_eq!(node.step("revoke", A, 0).await, Said::Yes);
    assert_eq!(node.step("revoke", "", 0).await, Said::No);
    assert_eq!(node.step("renew", A, 10).await, low(10));
    assert_eq!(node.step("mend", A, 10).await, Said::No);
    assert_eq!(node.step("try", B, 11).await, Said::Yes);
    assert_eq!(node.step("revoke", "", 0).await, Said::Yes);
}

/// The holder may react at once, so it is notified only after its vote has ended.
#[tokio::test]
async fn a_failed_break_does_not_notify_the_holder() {
    let node = Node::new().await;
    let (sender, mut messages) = tokio::sync::mpsc::unbounded_channel();
    let client = redis::Client::open(format!("{}?protocol=resp3", node.server.plain_url())).unwrap();
    let config = patient().set_push_sender(sender);
    let mut inbox = client.get_multiplexed_async_connection_with_config(&config).await.unwrap();
    inbox.subscribe("tasklock:1:inbox:revoked").await.unwrap();
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    let _: Value = node.server.ask(&["RENAME", "{job}:1:ballots", "kept"]).await;
    let _: Value = node.server.ask(&["HSET", "{job}:1:ballots", "not", "a counter"]).await;
    assert_matches!(node.step("revoke", A, 0).await, Said::Other(_));
    let _: Value = node.server.ask(&["RENAME", "kept", "{job}:1:ballots"]).await;
    assert_eq!(node.step("renew", A, 10).await, Said::Yes, "its vote has not ended");
    let _: i64 = node.server.ask(&["PUBLISH", "tasklock:1:inbox:revoked", "nothing before"]).await;
    assert_eq!(node.step("revoke", A, 0).await, Said::Yes);
    for expected in ["nothing before".to_owned(), format!("revoked {A} {}", node.start + 10)] {
        let message = loop {
            let push = soon("a message", messages.recv()).await.unwrap();
            if push.kind == PushKind::Message {
                break push.data[1].clone();
            }
        };
        assert_eq!(message, Value::BulkString(expected.into()));
    }
}

/// A release notifies the first waiter and removes it from the list. An attempt that failed notifies nobody.
#[tokio::test]
async fn a_release_notifies_the_first_waiter() {
    let node = Node::new().await;
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    assert_eq!(node.step("wait", B, 11).await, held(A, 10));
    let waiters = async || node.server.ask::<Vec<String>>(&["ZRANGE", "{job}:1:waiters", "0", "-1"]).await;
    assert_eq!(waiters().await, [format!("{CLIENT}.{B}")]);
    assert_eq!(node.step("drop", B, 11).await, Said::No);
    assert_eq!(waiters().await.len(), 1, "a failed attempt notified a waiter");
    assert_eq!(node.step("leave", A, 10).await, Said::Yes);
    assert!(waiters().await.is_empty(), "a waiter was neither notified nor removed");
    assert_eq!(node.step("try", A, 12).await, Said::Yes);
    assert_eq!(node.step("poll", B, 13).await, held(A, 12));
    node.expire().await;
    assert_eq!(node.step("poll", B, 14).await, Said::Yes);
    assert!(waiters().await.is_empty(), "the waiter was not removed");
}

/// Otherwise a client that acquires the lock in a loop would always be faster than the notified waiter.
#[tokio::test]
async fn a_notified_waiter_comes_first_for_a_while() {
    let node = Node::new().await;
    let whose = async || node.server.ask::<Option<String>>(&["GET", "{job}:1:next"]).await;
    let mut inbox = redis::Client::open(node.server.plain_url()).unwrap().get_async_pubsub().await.unwrap();
    inbox.subscribe(format!("tasklock:1:inbox:{CLIENT}")).await.unwrap();
    assert_eq!(node.step("try", A, 10).await, Said::Yes);
    assert_eq!(node.step("wait", B, 11).await, held(A, 10));
    assert_eq!(node.step("leave", A, 10).await, Said::Yes);
    assert_eq!(whose().await.as_deref(), Some(B));
    let ttl: i64 = node.server.ask(&["PTTL", "{job}:1:next"]).await;
    assert!((0..=500).contains(&ttl), "a turn ends: {ttl}");
    let _: i64 = node.server.ask(&["PEXPIRE", "{job}:1:next", "60000"]).await;
    assert_eq!(node.step("leave", A, 10).await, Said::No);
    assert_eq!(whose().await.as_deref(), Some(B), "a release that is repeated ends no turn");
    assert_eq!(node.step("wait", A, 12).await, low(10), "the notified waiter comes first");
    assert_eq!(node.step("poll", B, 13).await, Said::Yes);
    assert_eq!(whose().await, None, "the turn must end with the grant");
    // A waits by now, and comes after B. When A stops waiting, it is C's turn.
    assert_eq!(node.step("wait", C, 14).await, held(B, 13));
    assert_eq!(node.step("leave", B, 13).await, Said::Yes);
    assert_eq!(whose().await.as_deref(), Some(A));
    assert_eq!(node.step("forgo", A, 12).await, Said::No);
    assert_eq!(whose().await.as_deref(), Some(C));
    // A renewal does not wait for its turn.
    assert_eq!(node.step("renew", A, 15).await, Said::Yes);
}

/// A release succeeds even if the client may not publish notifications.
#[tokio::test]
async fn a_release_needs_no_right_to_publish() {
    let node = Node::new().await;
    let rules = "on >secret resetkeys resetchannels ~{job}:1:* ~tasklock:1:boot -@all +eval +evalsha +time +info +get +set \
                 +del +pexpire +pttl +zadd +zrem +zrange";
    let _: Value =
        node.server.ask(&[&["ACL", "SETUSER", "mute"][..], &rules.split(' ').collect::<Vec<_>>()].concat()).await;
    let mut mute = node.server.connection().await;
    let _: Value = redis::cmd("AUTH").arg("mute").arg("secret").query_async(&mut mute).await.unwrap();
    assert_eq!(node.call(&mut mute, "try", A, 10, TTL).await, Said::Yes);
    assert_eq!(node.call(&mut mute, "wait", B, 11, TTL).await, held(A, 10));
    assert_eq!(node.call(&mut mute, "leave", A, 10, 0).await, Said::Yes);
    assert_eq!(node.call(&mut mute, "poll", B, 12, TTL).await, Said::Yes);
    assert_matches!(node.call(&mut mute, "hello", "", 0, 0).await, Said::Other(_));
}

/// A key of another type fails only its own step. The other steps of the call are carried out.
#[tokio::test]
async fn a_failed_step_does_not_affect_other_steps() {
    let node = Node::new().await;
    let _: Value = node.server.ask(&["HSET", "{other}:1:vote", "a", "b"]).await;
    let mut call = redis::cmd("EVAL");
    call.arg(QUORUM_SCRIPT).arg(2).arg("{other}:1:vote").arg("{job}:1:vote").arg(LONGEST).arg(0);
    for _ in 0..2 {
        call.arg("try").arg(A).arg(node.start).arg(TTL).arg("1 host app me").arg("").arg(0);
    }
    let answer: Value = call.query_async(&mut node.server.connection().await).await.unwrap();
    let Value::Array(answers) = answer else { panic!("{answer:?}") };
    assert_matches!(&answers[0], Value::Array(message) if message.len() == 1, "{answers:?}");
    assert_eq!(answers[1], Value::Int(1));
    assert!(node.ttl().await > 0);
}
