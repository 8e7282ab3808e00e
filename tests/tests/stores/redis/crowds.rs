//! Thousands of holders and waiters of one lock. No call does too much at once, and no waiter is forgotten.

use std::{assert_matches, collections::HashSet, sync::Arc, time::Duration};

use tasklock::{
    RedisConfig, RedisLock, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, Mode, Request, WaitReply},
    inspect::Owner,
    keys::Key,
    redis::{self, Client, Pipeline, Value, aio::MultiplexedConnection},
};
use tasklock_tests::{
    script::{Lock, Peer, SCRIPT, Said, TTL},
    servers::PATIENCE,
};
use tokio::task::JoinSet;

/// The highest number of commands in one call: for the waiters that get the lock, for the dead ones, and for the rest.
const A_PART: u64 = 64 * 8 + 128 * 8 + 200;

/// Sends many steps at once.
struct Sender {
    connection: MultiplexedConnection,
    hash: String,
    owner: String,
}

impl Sender {
    async fn to(lock: &Lock) -> Self {
        let mut connection = lock.server.connection().await;
        let hash = redis::cmd("SCRIPT").arg("LOAD").arg(SCRIPT).query_async(&mut connection).await.unwrap();
        Sender { connection, hash, owner: lock.key("owner") }
    }

    async fn all(&mut self, what: &str, members: &[String]) -> Vec<Value> {
        let mut answers = Vec::with_capacity(members.len());
        for some in members.chunks(1_000) {
            let mut calls = Pipeline::with_capacity(some.len());
            for member in some {
                calls.cmd("EVALSHA").arg(&self.hash).arg(1).arg(&self.owner);
                calls.arg(what).arg(member).arg(TTL).arg("1 host app name");
            }
            answers.extend(calls.query_async::<Vec<Value>>(&mut self.connection).await.unwrap());
        }
        answers
    }

    /// Sends one step. Also returns whether the answer says to poll again soon.
    async fn one(&mut self, what: &str, member: &str) -> (Value, bool) {
        let answer = self.all(what, &[member.to_owned()]).await.remove(0);
        let again =
            matches!(&answer, Value::Array(parts) if parts.len() > 4 && matches!(parts.last(), Some(Value::Int(_))));
        (answer, again)
    }
}

/// Returns this many acquisitions of one client.
fn members_of(peer: &Peer, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{}.{number:032x}", &peer.member[..32])).collect()
}

async fn commands(lock: &Lock) -> u64 {
    let counts = lock.server.counts().await;
    let own = ["info", "config|resetstat", "hello", "client|setinfo", "evalsha", "ping"];
    counts.iter().filter(|(name, _)| !own.contains(&name.as_str())).map(|(_, calls)| calls).sum()
}

/// The readers get the lock in parts and in order. Each part is started by one of the waiting readers.
#[tokio::test]
async fn twenty_thousand_readers_get_the_lock_in_parts() {
    const READERS: usize = 20_000;
    let mut lock = Lock::new().await;
    let (writer, mut readers) = (Peer::gone(), lock.listener().await);
    let mut sender = Sender::to(&lock).await;
    // On a busy machine, the readers need longer to enter the queue than a usual lease of a holder or waiter lasts.
    assert_matches!(lock.step("try", &writer.member, 600_000).await, Said::Granted(_));
    let members = members_of(&readers, READERS);
    for some in members.chunks(1_000) {
        sender.all("wait shared", some).await;
        let mut longer = Pipeline::with_capacity(some.len());
        for member in some {
            longer.cmd("ZINCRBY").arg(lock.key("leases")).arg(600_000).arg(member).ignore();
        }
        let _: Value = longer.query_async(&mut sender.connection).await.unwrap();
    }
    lock.server.reset_counts().await;
    sender.one("leave", &writer.member).await;
    let did = commands(&lock).await;
    assert!(did <= A_PART, "{did} commands in one call");
    let (mut got, mut calls) = (Vec::with_capacity(READERS), 0_usize);
    while got.len() < READERS {
        let next_message = readers.next_message().await;
        let words: Vec<_> = next_message.split(' ').collect();
        match (words[0], words[2]) {
            ("granted", _) => got.push(words[1].to_owned()),
            ("next", "0") => {
                let watched = calls % 50 == 0;
                if watched {
                    lock.server.reset_counts().await;
                }
                let (answer, _) = sender.one("poll shared", words[1]).await;
                assert_matches!(
                    answer,
                    Value::Int(1..),
                    "the waiter that continues must be the first of the rest: {answer:?}"
                );
                got.push(words[1].to_owned());
                calls += 1;
                if watched {
                    let did = commands(&lock).await;
                    assert!(did <= A_PART, "{did} commands in one call");
                }
            }
            other => panic!("{other:?}"),
        }
    }
    // The reader that polls has its answer before the readers behind it are notified.
    assert_eq!(got, members, "in order");
    assert!(calls <= READERS / 50, "{calls} calls");
    assert!(lock.waiting().await.is_empty());
}

/// The dead waiters are skipped in parts, by the polls of a waiter behind them. Then the waiters get the lock in order.
#[tokio::test]
async fn five_thousand_dead_waiters_are_skipped_in_parts() {
    let mut lock = Lock::new().await;
    let (holder, mut first, mut last) = (Peer::gone(), lock.listener().await, lock.listener().await);
    let mut sender = Sender::to(&lock).await;
    lock.granted(&holder).await;
    let dead: Vec<String> = (0..5_000).map(|_| Peer::gone().member).collect();
    sender.all("wait", &dead).await;
    lock.busy(&first).await;
    lock.busy(&last).await;
    lock.server.reset_counts().await;
    sender.one("leave", &holder.member).await;
    let did = commands(&lock).await;
    assert!(did <= A_PART, "{did} commands in one call");
    assert_eq!(last.next_message().await, format!("next {} 0", last.member), "the last waiter is notified to poll");
    let mut calls = 0;
    loop {
        lock.server.reset_counts().await;
        let (_, again) = sender.one("poll", &last.member).await;
        let did = commands(&lock).await;
        assert!(did <= A_PART, "{did} commands in one call");
        calls += 1;
        if !again {
            break;
        }
    }
    assert!(calls <= 60, "{calls} calls");
    first.next_grant().await;
    assert!(lock.is_owned_by(&first).await);
    // A skipped waiter that polls within 5 s gets its position back. The first ones may have been skipped before that.
    let back = dead.last().unwrap();
    assert!(lock.waiting().await.contains(back), "dead waiters must keep their positions for a while");
    sender.one("poll", back).await;
    let late = lock.listener().await;
    lock.busy(&late).await;
    let line: Vec<String> =
        lock.server.ask(&["ZRANGEBYSCORE", &lock.key("queue"), "0", "+inf", "LIMIT", "0", "3"]).await;
    assert_eq!(line, [back.as_str(), &*last.member, &*late.member]);
}

/// The waiter that should start the next part hangs. Another waiter polls by itself, and starts it.
#[tokio::test]
async fn the_waiter_that_starts_the_next_part_may_hang() {
    let mut lock = Lock::new().await;
    let (writer, mut one, mut hung, mut other) =
        (Peer::gone(), lock.listener().await, lock.listener().await, lock.listener().await);
    let mut sender = Sender::to(&lock).await;
    lock.granted(&writer).await;
    let (ones, others) = (members_of(&one, 64), members_of(&other, 100));
    sender.all("wait shared", &ones).await;
    sender.all("wait shared", &[hung.member.clone()]).await;
    sender.all("wait shared", &others).await;
    // This waiter has polled before, so it is notified when to poll again.
    sender.one("poll shared", &others[0]).await;
    sender.one("leave", &writer.member).await;
    for _ in &ones {
        assert!(one.next_message().await.starts_with("granted "));
    }
    assert_eq!(hung.next_message().await, format!("next {} 0", hung.member));
    assert_eq!(other.next_message().await, format!("next {} 1000", others[0]));
    // Neither of them polls. Any other waiter that polls starts the next part.
    let (answer, again) = sender.one("poll shared", &others[99]).await;
    assert!(matches!(answer, Value::Array(_)) && again, "not its turn yet, but soon: {answer:?}");
    assert!(hung.next_message().await.starts_with("granted "));
    for member in &others[..63] {
        assert!(other.next_message().await.starts_with(&format!("granted {member} ")));
    }
    let (answer, again) = sender.one("poll shared", &others[99]).await;
    assert!(matches!(answer, Value::Int(1..)) && !again, "{answer:?}");
    assert!(lock.waiting().await.is_empty());
}

/// Expired readers do not hold the lock, even though they are removed in parts.
#[tokio::test]
async fn expired_readers_are_removed_in_parts() {
    let mut lock = Lock::new().await;
    let mut sender = Sender::to(&lock).await;
    let readers: Vec<String> = (0..5_000).map(|_| Peer::gone().member).collect();
    sender.all("wait shared", &readers).await;
    let living = &readers[4_999];
    let mut end_all = redis::cmd("ZADD");
    end_all.arg(lock.key("holders"));
    for reader in &readers[..4_999] {
        end_all.arg("99").arg(reader);
    }
    let _: Value = end_all.query_async(&mut sender.connection).await.unwrap();
    lock.server.reset_counts().await;
    assert_eq!(lock.step("leave", &readers[4_998], 0).await, Said::No, "the lease has expired");
    assert_eq!(lock.step("renew shared", &readers[4_997], TTL).await, Said::No);
    let did = commands(&lock).await;
    assert!(did <= 50, "{did} commands in two calls");
    let Said::Busy { record, .. } = lock.try_to(&Peer::gone()).await else {
        panic!("a live reader must hold the lock")
    };
    assert!(record.starts_with(living.as_str()), "{record}");
    assert_matches!(lock.step("try of7", &Peer::gone().member, TTL).await, Said::Busy { .. });
    assert_eq!(lock.step("leave", living, 0).await, Said::Yes);
    assert_matches!(lock.try_to(&Peer::gone()).await, Said::Granted(_));
    assert_eq!(lock.server.ask::<i64>(&["EXISTS", &lock.key("holders"), &lock.key("records")]).await, 0);
}

/// The release of the last live reader grants the lock to the waiting writer, even if expired readers are not removed
/// yet. Otherwise the writer would get the lock seconds later, by its next poll.
#[tokio::test]
async fn the_last_live_reader_releases_the_lock_to_the_writer() {
    let mut lock = Lock::new().await;
    let (dead, reader, mut writer) = (Peer::gone(), Peer::gone(), lock.listener().await);
    let mut sender = Sender::to(&lock).await;
    let dead = members_of(&dead, 300);
    sender.all("try shared", &dead).await;
    assert_matches!(lock.step("try shared", &reader.member, TTL).await, Said::Granted(_));
    let mut end_all = Pipeline::with_capacity(dead.len());
    for member in &dead {
        end_all.cmd("ZADD").arg(lock.key("holders")).arg(1).arg(member).ignore();
    }
    let _: Value = end_all.query_async(&mut sender.connection).await.unwrap();
    lock.busy(&writer).await;
    assert_eq!(lock.leave(&reader).await, Said::Yes);
    assert!(lock.is_owned_by(&writer).await, "{:?}", lock.owner().await);
    writer.next_grant().await;
}

/// A waiter is set aside only once, even if a call has reached its limit at another lock. When the waiter polls, it
/// gets its position back.
#[tokio::test]
async fn a_waiter_is_set_aside_only_once() {
    let mut lock = Lock::new().await;
    let (away, too, readers) = (Peer::gone(), Peer::gone(), lock.listener().await);
    let [first, second, third] = [Peer::gone(), Peer::gone(), Peer::gone()];
    lock.granted(&first).await;
    lock.busy(&away).await;
    assert_eq!(lock.leave(&first).await, Said::Yes);
    assert_matches!(lock.try_to(&second).await, Said::Granted(_));
    lock.busy(&too).await;
    let mut sender = Sender { owner: "{other}:1:owner".to_owned(), ..Sender::to(&lock).await };
    sender.one("try", &first.member).await;
    sender.all("wait shared", &members_of(&readers, 70)).await;
    let mut both = redis::cmd("EVALSHA");
    both.arg(&sender.hash).arg(2).arg(&sender.owner).arg(lock.key("owner"));
    both.arg("leave").arg(&first.member).arg(0).arg("").arg("leave").arg(&second.member).arg(0).arg("");
    let tokens = both.query_async::<Vec<i64>>(&mut sender.connection).await.unwrap();
    assert_matches!(tokens[..], [one, other] if one > 0 && other > 0, "both had a lease: {tokens:?}");
    assert_matches!(lock.try_to(&third).await, Said::Granted(_));
    let mut inbox = Client::open(lock.server.plain_url()).unwrap().get_async_pubsub().await.unwrap();
    inbox.subscribe(format!("tasklock:1:inbox:{}", &away.member[..32])).await.unwrap();
    assert_matches!(lock.step("poll", &away.member, TTL).await, Said::Busy { rank: 0, .. });
    assert_eq!(lock.leave(&third).await, Said::Yes);
    assert!(lock.is_owned_by(&away).await, "{:?}", lock.owner().await);
}

/// Real backends: 500 readers behind 500 dead waiters all get the lock.
#[tokio::test]
async fn readers_behind_dead_waiters_get_the_lock() {
    let lock = Lock::new().await;
    let mut sender = Sender::to(&lock).await;
    let backends = [client(&lock).await, client(&lock).await];
    let held = request(Mode::Exclusive, Intent::Try);
    assert_matches!(backends[0].try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
    let dead: Vec<String> = (0..500).map(|_| Peer::gone().member).collect();
    sender.all("wait", &dead).await;
    let mut waiting = JoinSet::new();
    for number in 0..500 {
        let (backend, mut request) = (backends[number % 2].clone(), request(Mode::Shared, Intent::Wait));
        let Ok(AcquireReply::Busy(_)) = backend.try_acquire(&request).await else { panic!("the lock must be held") };
        waiting.spawn(async move {
            // As the core does: polls when it is notified, or when the suggested time is over.
            let mut hint = Duration::from_secs(1);
            loop {
                if let Ok(Ok(WaitReply::Granted(_))) = tokio::time::timeout(hint, backend.wait(&request)).await {
                    return request.lease_id;
                }
                request.intent = Intent::Poll { attempt: 1 };
                match backend.try_acquire(&request).await.unwrap() {
                    AcquireReply::Busy(busy) => hint = busy.retry_in.unwrap(),
                    _ => return request.lease_id,
                }
            }
        });
    }
    backends[0].release(&Claim::of(&held)).await.unwrap();
    let all = tokio::time::timeout(PATIENCE, waiting.join_all()).await.expect("all readers get the lock");
    assert_eq!(all.into_iter().collect::<HashSet<_>>().len(), 500);
}

async fn client(lock: &Lock) -> Arc<RedisLock> {
    Arc::new(RedisConfig::from_url(&lock.server.url()).unwrap().connect().await.unwrap())
}

fn request(mode: Mode, intent: Intent) -> Request {
    let (owner, now) = (Owner::named("test"), Clock::current().now());
    let ttl = Ttl::For(Duration::from_secs(600));
    let mut request = Request::new(Key::new("job").unwrap(), LeaseId::fresh(), ttl, intent, owner, now);
    request.mode = mode;
    request
}
