//! Servers that are killed, paused, lose their data or become replicas, and clients that die or hang. Every call ends,
//! and fencing tokens always rise.

use std::{assert_matches, collections::HashSet, sync::Arc, time::Duration};

use tasklock::{
    Locker, LossReason, Renew, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Event, Intent, LeaseId, ReleaseReply, RenewReply, Request},
    connect,
    inspect::Owner,
    keys::Key,
    locks::ReleaseOutcome,
    redis::Value,
    testing::{Fault, Faulty, Op, until_quiet},
};
use tasklock_tests::{
    connected, eventually, is_lost,
    servers::{RedisServer, RedisSettings},
    shared::network::{self, Route},
    soon,
    wait_queue::{got, waiting},
};

/// Much longer than a test waits: it fails if a fault costs a whole ttl.
const LONG: Duration = Duration::from_secs(600);
const OFTEN: Renew = Renew::Every(Duration::from_millis(100));

async fn locker(server: &RedisServer) -> Locker {
    connect(server.url()).await.unwrap()
}

fn request(key: &str) -> Request {
    let (owner, now) = (Owner::named("test"), Clock::current().now());
    // The key as a locker with the default prefix sends it.
    let key = Key::new(format!("tasklock:{key}")).unwrap();
    Request::new(key, LeaseId::fresh(), Ttl::For(LONG), Intent::Wait, owner, now)
}

/// The server is killed and restarts with its data. The holder keeps the lock, and the waiter keeps its position.
#[tokio::test]
async fn a_restart_with_its_data_changes_nothing() {
    let server = RedisServer::durable();
    let (here, there) = (locker(&server).await, locker(&server).await);
    let held = here.acquire("job").await.unwrap();
    let waiter = waiting(&there, "job", &here, 0).await;
    server.kill();
    assert!(held.is_held(), "the lease has not expired");
    server.restart();
    eventually("connected again", async || here.ping().await.is_ok()).await;
    assert!(held.is_held());
    held.extend(Duration::from_secs(30)).await.unwrap();
    assert!(!waiter.is_finished());
    let token = held.fencing_token();
    assert_eq!(soon("released", held.release()).await.unwrap(), ReleaseOutcome::Released);
    let next = got(waiter).await;
    assert!(next.is_held() && next.fencing_token() > token);
}

/// The server is killed before it receives a release. The release is repeated, and the waiter gets the lock.
#[tokio::test]
async fn a_release_outlives_a_restart() {
    let server = RedisServer::durable();
    let (here, there) = (locker(&server).await, locker(&server).await);
    let held = here.key("job").ttl(LONG).acquire().await.unwrap();
    let waiter = waiting(&there, "job", &here, 0).await;
    server.kill();
    drop(held);
    server.restart();
    assert!(got(waiter).await.is_held());
    soon("the locker has no calls left", until_quiet(&here)).await;
}

/// The snapshot contains a lock that was released later.
#[tokio::test]
async fn a_restart_from_a_snapshot_keeps_no_released_lock() {
    let server = RedisServer::start();
    let (here, there) = (locker(&server).await, locker(&server).await);
    let held = here.key("job").ttl(LONG).acquire().await.unwrap();
    let _: Value = server.ask(&["SAVE"]).await;
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::Released);
    server.kill();
    server.restart();
    let acquired = async || there.acquire_if_free("job").await.is_ok_and(|guard| guard.is_some());
    eventually("the client has repeated its release", acquired).await;
}

/// The server lacks a release, and refuses writes for longer than 10 s, as a new master may do during a failover.
#[tokio::test]
async fn a_release_is_repeated_until_it_is_accepted() {
    let server = RedisServer::start();
    let (here, there) = (locker(&server).await, connect(server.url()).await.unwrap());
    let held = here.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    held.extend(Ttl::Never).await.unwrap();
    let owner = "{tasklock:job}:1:owner";
    let record: String = server.ask(&["GET", owner]).await;
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::Released);
    let _: Value = server.ask(&["SET", owner, &record]).await;
    let _: Value = server.ask(&["CONFIG", "SET", "min-replicas-to-write", "1"]).await;
    server.reset_counts().await;
    let _: Value = server.ask(&["CLIENT", "KILL", "TYPE", "normal"]).await;
    let refused = async || server.counts().await.get("evalsha").is_some_and(|calls| *calls > 50);
    eventually("the server has refused the release for longer than 10 s", refused).await;
    let _: Value = server.ask(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;
    let acquired = async || there.acquire_if_free("job").await.is_ok_and(|guard| guard.is_some());
    eventually("the lock is free", acquired).await;
}

/// The server restarts without its data. The waiter gets the lock with a higher token, and the holder is notified.
#[tokio::test]
async fn a_restart_without_its_data_ends_the_lease() {
    let server = RedisServer::start();
    let (here, there) = (locker(&server).await, locker(&server).await);
    let held = here.key("job").ttl(Duration::from_secs(3)).acquire().await.unwrap();
    let waiter = waiting(&there, "job", &here, 0).await;
    server.kill();
    server.restart_empty();
    let next = got(waiter).await;
    assert!(next.fencing_token() > held.fencing_token(), "fencing tokens did not rise");
    let reason = soon("the holder is notified of the loss", held.lost()).await;
    assert_matches!(reason, LossReason::Revoked | LossReason::Unreachable);
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
    assert!(next.is_held(), "the release of the former holder ended the next lease");
    next.extend(Duration::from_secs(30)).await.unwrap();
}

/// The server loses the lock, so the body is cancelled.
#[tokio::test]
async fn a_body_is_cancelled_with_its_lock() {
    let server = RedisServer::start();
    let lock = locker(&server).await;
    let handle = lock.key("job").renew(OFTEN);
    let body = tokio::spawn(async move { handle.synchronized(std::future::pending::<()>()).await });
    eventually("the body runs", async || !lock.inspect("job").await.unwrap().is_free()).await;
    let _: Value = server.ask(&["FLUSHALL"]).await;
    let outcome = soon("the body ends", body).await.unwrap();
    assert!(is_lost(&outcome, LossReason::Revoked), "{outcome:?}");
}

/// An outage is reported as a retryable error, and not as contention. Afterwards the lock works again.
#[tokio::test]
async fn a_lock_works_again_after_an_outage() {
    let server = RedisServer::start();
    let lock = connect(server.url()).await.unwrap();
    let held = lock.key("held").ttl(Duration::from_secs(3)).renew(OFTEN).acquire().await.unwrap();
    server.stop();
    let error = soon("a try ends", lock.acquire_if_free("job")).await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
    let bounded = lock.key("job").wait(Duration::from_millis(300));
    let error = soon("a bounded wait ends", bounded.acquire()).await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
    assert!(lock.ping().await.is_err() && lock.inspect("job").await.is_err());
    assert_eq!(soon("the holder is notified of the loss", held.lost()).await, LossReason::Unreachable);
    let patient = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    server.restart();
    assert!(got(patient).await.is_held());
    drop(held);
    soon("the locker has no calls left", until_quiet(&lock)).await;
}

/// A lease without an end is provisional at first, so `all` has to confirm it.
#[tokio::test]
async fn all_names_an_outage_that_prevents_its_confirmations() {
    let server = RedisServer::start();
    let (backend, faults) = Faulty::new(server.client().await);
    let lock = Locker::builder(backend).ttl(Ttl::Never).patience(Duration::from_secs(1)).build().unwrap();
    faults.always(Op::Renew, Fault::Refuse);
    let of_one = lock.acquire("a").await.unwrap_err();
    let of_all = lock.all(["b", "c"]).acquire().await.unwrap_err();
    assert_eq!(of_all.to_string(), of_one.to_string());
}

/// Calls to a paused server time out, and the client connects again. What the server has done late is undone.
#[tokio::test]
async fn calls_to_a_hung_server_time_out() {
    let server = RedisServer::start();
    let url = format!("{}?timeout=200ms", server.plain_url());
    let lock = connected(|| connect(&url)).await;
    server.pause();
    let waiter = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    let error = soon("a try ends", lock.acquire_if_free("other")).await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
    server.resume();
    got(waiter).await.release().await.unwrap();
    soon("the locker has no calls left", until_quiet(&lock)).await;
    let other = locker(&server).await;
    for key in ["job", "other"] {
        eventually("the lock is released", async || other.inspect(key).await.unwrap().is_free()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_try_succeeds_after_all_connections_were_closed() {
    network::a_try_succeeds_after_all_connections_were_closed(Route::to(&RedisServer::start())).await;
}

/// A notification is lost with its connection. The waiter gets the lock after a reconnect, and not after the ttl.
#[tokio::test]
async fn a_waiter_gets_the_lock_after_a_lost_notification() {
    let server = RedisServer::start();
    let (here, there) = (locker(&server).await, server.client().await);
    let held = request("job");
    assert_matches!(there.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
    let waiter = waiting(&here, "job", &here, 0).await;
    // Closes the inbox of the waiter, which is the older of the two.
    let clients: String = server.ask(&["CLIENT", "LIST", "TYPE", "pubsub"]).await;
    let id = clients.split_whitespace().find_map(|field| field.strip_prefix("id=")).unwrap();
    assert_eq!(server.ask::<i64>(&["CLIENT", "KILL", "ID", id]).await, 1);
    // This release notifies nobody, unless the waiter has connected again.
    assert_matches!(there.release(&Claim::of(&held)).await, Ok(ReleaseReply::Released));
    assert!(got(waiter).await.is_held());
    // The waiter's inbox is open again.
    let held = here.acquire("job").await.unwrap();
    let waiter = request("job");
    assert_matches!(there.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));
    eventually("both clients are subscribed", async || {
        server.ask::<Vec<String>>(&["PUBSUB", "CHANNELS"]).await.len() == 2
    })
    .await;
    held.release().await.unwrap();
    soon("the waiter is notified", there.wait(&waiter)).await.unwrap();
}

/// After a reconnect, the backend reports an event, so that all waiters poll.
#[tokio::test]
async fn a_reconnect_makes_all_waiters_poll() {
    let server = RedisServer::start();
    let client = server.client().await;
    let _: i64 = server.ask(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
    assert_matches!(soon("an event", client.event()).await, Event::Recheck);
    // If one connection is lost, the client replaces both.
    let _: i64 = server.ask(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]).await;
    let _ = client.ping().await;
    assert_matches!(soon("an event", client.event()).await, Event::Recheck);
    client.ping().await.unwrap();
    let channels: Vec<String> = server.ask(&["PUBSUB", "CHANNELS"]).await;
    assert_eq!(channels.len(), 1);
}

/// The client sends a script again if the server has forgotten it.
#[tokio::test]
async fn forgotten_scripts_are_sent_again() {
    let server = RedisServer::start();
    let lock = locker(&server).await;
    for _ in 0..3 {
        let guard = lock.acquire("job").await.unwrap();
        let _: Value = server.ask(&["SCRIPT", "FLUSH"]).await;
        assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released);
    }
}

/// The server becomes a replica, as in a failover. The error is retryable, and the client resolves the address again.
#[tokio::test]
async fn a_server_that_becomes_a_replica() {
    let (master, server) = (RedisServer::start(), RedisServer::start());
    let lock = locker(&server).await;
    lock.acquire("job").await.unwrap().release().await.unwrap();
    let before = clients(&server).await;
    let port = master.port().to_string();
    let _: Value = server.ask(&["REPLICAOF", "127.0.0.1", &port]).await;
    let error = soon("a try ends", lock.acquire_if_free("job")).await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
    let waiter = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    let _: Value = server.ask(&["REPLICAOF", "NO", "ONE"]).await;
    assert!(got(waiter).await.is_held());
    assert!(
        clients(&server).await.is_disjoint(&before),
        "the client must connect again, because the name may have another address"
    );
}

/// One connection for calls, and one for notifications.
#[tokio::test]
async fn two_connections_are_enough() {
    let server = RedisServer::start();
    let lock = locker(&server).await;
    let held = lock.acquire("job").await.unwrap();
    let mut waiters = Vec::new();
    for ahead in 0..8 {
        waiters.push(waiting(&lock, "job", &lock, ahead).await);
    }
    assert_eq!(clients(&server).await.len(), 2);
    drop((held, waiters));
}

/// The IDs of all clients. The server never uses an ID twice.
async fn clients(server: &RedisServer) -> HashSet<String> {
    let list: String = server.ask(&["CLIENT", "LIST"]).await;
    let others = list.lines().filter(|client| !client.contains("cmd=client"));
    others.filter_map(|client| client.split(' ').next().map(str::to_owned)).collect()
}

/// Waiters of a closed client do not delay the next waiter.
#[tokio::test]
async fn dead_waiters_are_skipped() {
    let server = RedisServer::start();
    let (here, there) = (locker(&server).await, locker(&server).await);
    let held = here.key("job").ttl(LONG).acquire().await.unwrap();
    let dead = server.client().await;
    for _ in 0..50 {
        assert_matches!(dead.try_acquire(&request("job")).await, Ok(AcquireReply::Busy(_)));
    }
    let waiter = waiting(&there, "job", &here, 50).await;
    drop(dead);
    eventually("the closed client has no subscription left", async || {
        server.ask::<Vec<String>>(&["PUBSUB", "CHANNELS"]).await.len() == 2
    })
    .await;
    held.release().await.unwrap();
    assert!(got(waiter).await.is_held());
}

/// A waiter that is connected but hangs delays the next one by a provisional grant, and not by its ttl.
#[tokio::test]
async fn a_hung_waiter_delays_the_next_by_a_provisional_grant() {
    let server = RedisServer::start();
    let (here, there) = (locker(&server).await, locker(&server).await);
    let held = here.key("job").ttl(LONG).acquire().await.unwrap();
    let hung = server.client().await;
    for _ in 0..3 {
        assert_matches!(hung.try_acquire(&request("job")).await, Ok(AcquireReply::Busy(_)));
    }
    let waiter = waiting(&there, "job", &here, 3).await;
    let token = held.fencing_token();
    held.release().await.unwrap();
    let next = got(waiter).await;
    assert!(next.fencing_token().get() > token.get() + 3, "the dead waiters got grants first");
    assert!(next.is_held());
}

/// A waiter that has not confirmed its provisional grant in time does not hold the lock.
#[tokio::test]
async fn an_unconfirmed_provisional_grant_is_no_lease() {
    let server = RedisServer::start();
    let (here, slow) = (server.client().await, server.client().await);
    let (held, late, next) = (request("job"), request("job"), request("job"));
    assert_matches!(here.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
    assert_matches!(slow.try_acquire(&late).await, Ok(AcquireReply::Busy(_)));
    assert_matches!(here.release(&Claim::of(&held)).await, Ok(ReleaseReply::Released));
    let granted = async || matches!(here.try_acquire(&next).await, Ok(AcquireReply::Granted(_)));
    eventually("the provisional grant expires, and the next waiter gets the lock", granted).await;
    let reply = soon("the late waiter is notified", slow.wait(&late)).await.unwrap();
    assert_matches!(&reply, tasklock::backend::WaitReply::Granted(grant) if grant.provisional);
    assert_matches!(slow.renew(&[Claim::of(&late)]).await[..], [Ok(RenewReply::NotHeld)]);
    assert_matches!(here.renew(&[Claim::of(&next)]).await[..], [Ok(RenewReply::Held { .. })]);
}

/// A lock without expiry is granted for a short time, and its confirmation makes it permanent. So the lock becomes
/// free if its client dies during the acquisition.
#[tokio::test]
async fn a_lock_without_expiry_begins_with_a_short_lease() {
    let server = RedisServer::start();
    let (backend, faults) = Faulty::new(server.client().await);
    let lock = Locker::builder(backend).ttl(Ttl::Never).build().unwrap();
    let ttl = async |name: &str| server.ask::<i64>(&["PTTL", &format!("{{tasklock:{name}}}:1:owner")]).await;
    let (names, both, reader) = (["alone", "one", "two", "shared"], lock.all(["one", "two"]), lock.rw("shared"));
    faults.always(Op::Renew, Fault::Refuse);
    let unconfirmed = async {
        for name in names {
            eventually("a short lease", async || (1..=12_000).contains(&ttl(name).await)).await;
        }
        faults.clear();
    };
    let (guard, both, reader, ()) = tokio::join!(lock.acquire("alone"), both.acquire(), reader.read(), unconfirmed);
    let guards = (guard.unwrap(), both.unwrap(), reader.unwrap());
    for name in names {
        assert_eq!(ttl(name).await, -1, "{name}");
    }
    drop(guards);
    until_quiet(&lock).await;
}

/// A grant to a waiter that has given up is released at once.
#[tokio::test]
async fn a_grant_to_a_waiter_that_gave_up_is_released() {
    let server = RedisServer::start();
    let (here, there) = (server.client().await, server.client().await);
    let (held, stray, next) = (request("job"), request("job"), request("job"));
    assert_matches!(here.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
    // The request of a waiter that has given up arrives late.
    assert_matches!(there.try_acquire(&stray).await, Ok(AcquireReply::Busy(_)));
    assert_matches!(there.renew(&[Claim::of(&stray)]).await[..], [Ok(RenewReply::NotHeld)]);
    assert_matches!(there.try_acquire(&next).await, Ok(AcquireReply::Busy(_)));
    assert_matches!(here.release(&Claim::of(&held)).await, Ok(ReleaseReply::Released));
    let reply = soon("the next waiter gets the lock", there.wait(&next)).await.unwrap();
    assert_matches!(reply, tasklock::backend::WaitReply::Granted(_));
}

/// The server is killed and restarted three times. The lock has one holder at a time, and tokens rise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_holder_at_a_time_through_restarts() {
    let server = Arc::new(RedisServer::with(RedisSettings { durable: true, ..RedisSettings::default() }));
    let fence = Arc::new(tasklock::Fence::new());
    let inside = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let lock = locker(&server).await;
        let (fence, inside) = (fence.clone(), inside.clone());
        tasks.spawn(async move {
            for _ in 0..40 {
                let guard = lock.key("job").renew(Renew::Auto).acquire().await.unwrap();
                assert_eq!(
                    inside.fetch_add(1, std::sync::atomic::Ordering::SeqCst),
                    0,
                    "two tasks held the lock at once"
                );
                fence.admit(guard.fencing_token()).unwrap();
                tokio::time::sleep(Duration::from_millis(2)).await;
                inside.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                drop(guard);
            }
        });
    }
    for _ in 0..3 {
        let seen = fence.seen();
        eventually("the tasks continue", async || fence.seen().get() > seen.get() + 1 || tasks.is_empty()).await;
        let server = server.clone();
        tokio::task::spawn_blocking(move || {
            server.kill();
            server.restart();
        })
        .await
        .unwrap();
    }
    while let Some(task) = soon("all tasks end", tasks.join_next()).await {
        task.unwrap();
    }
}
