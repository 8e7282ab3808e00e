//! A master and two replicas with three sentinels. The master is killed, paused and replaced, and sentinels hang. Every
//! call ends, and fencing tokens rise.

use std::{error::Error, time::Duration};

use tasklock::{
    LockError, Locker, RedisConfig, RedisLock, Ttl, connect, connector,
    locks::ReleaseOutcome,
    redis::{Client, PushKind, Value},
    testing::until_quiet,
};
use tasklock_tests::{
    Scene, eventually,
    load::{BusyLocks, Load},
    servers::{PATIENCE, RedisSentinels, patient},
    shared::{permissions::use_every_feature, processes::add_to_a_fenced_database, suites::run_all},
    soon,
};

const LONG: Duration = Duration::from_secs(600);

/// The quarantine is short, so that a test can wait for it.
fn url(sentinels: &RedisSentinels) -> String {
    format!("{}?service={}&quarantine=1s", sentinels.plain_url(), sentinels.service())
}

async fn client(sentinels: &RedisSentinels) -> RedisLock {
    RedisConfig::from_url(&url(sentinels)).unwrap().connect().await.unwrap()
}

/// A locker that retries for longer than a failover takes.
async fn locker(sentinels: &RedisSentinels) -> Locker {
    connector(url(sentinels)).await.unwrap().patience(PATIENCE).build().unwrap()
}

/// Replaces the first master, and waits until it refuses writes. Clients stay with it until then.
async fn fail_over(sentinels: &RedisSentinels) {
    eventually("a failover begins", async || {
        let words = ["SENTINEL", "FAILOVER", sentinels.service()];
        sentinels.sentinels()[0].try_ask::<Value>(&words).await.is_ok()
    })
    .await;
    sentinels.another_than(0).await;
    eventually("the former master is a replica", async || sentinels.role_of(0).await == "slave").await;
}

#[tokio::test]
async fn the_suite() {
    let sentinels = RedisSentinels::start().await;
    run_all(async || client(&sentinels).await).await;
}

/// Uses the ACL rules of docs/stores/redis-replicas.md.
#[tokio::test]
async fn the_suite_with_no_more_rights_than_it_needs() {
    let sentinels = RedisSentinels::start().await;
    let page = include_str!("../../../../docs/stores/redis-replicas.md");
    let documented = page.lines().find(|line| line.starts_with("ACL SETUSER locks ")).unwrap();
    // The suite uses its own key prefixes.
    let rule = documented.replace("~{tasklock:*}:1:*", "~{*}:1:*");
    let words: Vec<_> = rule.split(' ').collect();
    let _: Value = sentinels.servers()[0].ask(&words).await;
    let rights = page.lines().find_map(|line| line.strip_prefix("At the sentinels, if they have users: `")).unwrap();
    let rights = rights.split('`').next().unwrap().split(' ');
    let asks: Vec<_> = "ACL SETUSER asks on >secret resetchannels -@all".split(' ').chain(rights).collect();
    for sentinel in sentinels.sentinels() {
        let _: Value = sentinel.ask(&asks).await;
    }
    let url = url(&sentinels).replace("://", "://locks:secret@") + "&sentinel_user=asks&sentinel_pass=secret";
    run_all(async || RedisConfig::from_url(&url).unwrap().connect().await.unwrap()).await;

    let master = &sentinels.servers()[0];
    master.set_documented_user(documented).await;
    use_every_feature(&Scene::on(master).at(url)).await;
    for server in sentinels.sentinels().iter().chain([master]) {
        assert_eq!(server.denials().await, [""; 0]);
    }
}

/// The master is killed while the lock is held and has a waiter. Both continue with the new master.
#[tokio::test]
async fn the_master_is_killed_during_a_hold_and_a_wait() {
    let sentinels = RedisSentinels::start().await;
    let (here, there) = (locker(&sentinels).await, locker(&sentinels).await);
    let held = here.key("job").ttl(LONG).acquire().await.unwrap();
    let waiter = tokio::spawn({
        let there = there.clone();
        async move { there.acquire("job").await }
    });
    eventually("the waiter is in the wait queue", async || {
        here.inspect("job").await.is_ok_and(|state| state.waiters == Some(1))
    })
    .await;
    for replica in &sentinels.servers()[1..] {
        eventually("the replica has all keys", async || replica.keys().await.len() == 6).await;
    }
    sentinels.servers()[0].kill();
    let master = sentinels.another_than(0).await;
    eventually("the holder can extend its lease at the new master", async || held.extend(LONG).await.is_ok()).await;
    let new = &sentinels.servers()[master];
    eventually("both clients are subscribed at the new master", async || {
        new.ask::<Vec<String>>(&["PUBSUB", "CHANNELS", "tasklock:*"]).await.len() == 2
    })
    .await;
    assert!(held.is_held() && !waiter.is_finished());
    let token = held.fencing_token();
    assert_eq!(soon("released", held.release()).await.unwrap(), ReleaseOutcome::Released);
    let next = soon("the waiter gets the lock", waiter).await.unwrap().unwrap();
    assert!(next.is_held() && next.fencing_token() > token);
    next.release().await.unwrap();
    soon("the locker has no calls left", until_quiet(&there)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_master_is_killed_under_load() {
    let sentinels = RedisSentinels::start().await;
    let lockers = [locker(&sentinels).await, locker(&sentinels).await];
    let mut load = Load::start(&lockers, "job", 3);
    load.goes_on(20).await;
    sentinels.servers()[0].kill();
    let master = sentinels.another_than(0).await;
    load.goes_on(20).await;
    // The former master returns, and the sentinels make it a replica.
    sentinels.servers()[0].restart();
    eventually("the former master has become a replica", async || sentinels.role_of(0).await == "slave").await;
    load.goes_on(20).await;
    assert_ne!(master, 0);
    load.end().await;
}

/// The master is paused under load and replaced. When it resumes, it acts as a master until the sentinels notify it.
/// The clients have left it by then, because the sentinels have notified them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_master_is_paused_and_resumed_under_load() {
    let sentinels = RedisSentinels::start().await;
    let lockers = [locker(&sentinels).await, locker(&sentinels).await];
    let mut load = Load::start(&lockers, "job", 3);
    load.goes_on(20).await;
    sentinels.servers()[0].pause();
    let master = sentinels.another_than(0).await;
    load.goes_on(20).await;
    let new = &sentinels.servers()[master];
    eventually("both clients are subscribed at the new master", async || {
        new.ask::<Vec<String>>(&["PUBSUB", "CHANNELS", "tasklock:*"]).await.len() == lockers.len()
    })
    .await;
    sentinels.servers()[0].resume();
    eventually("the former master has become a replica", async || sentinels.role_of(0).await == "slave").await;
    load.goes_on(20).await;
    load.end().await;
}

/// A replaced master refuses writes, so the client connects to the new one.
#[tokio::test]
async fn a_client_leaves_a_replaced_master() {
    let sentinels = RedisSentinels::start().await;
    let lock = locker(&sentinels).await;
    let held = lock.key("job").ttl(LONG).acquire().await.unwrap();
    for replica in &sentinels.servers()[1..] {
        eventually("the replica has all keys", async || replica.keys().await.len() == 3).await;
    }
    let old = &sentinels.servers()[0];
    let _: Value = sentinels.sentinels()[0].ask(&["SENTINEL", "FAILOVER", sentinels.service()]).await;
    let master = sentinels.another_than(0).await;
    eventually("the holder can extend its lease at the new master", async || held.extend(LONG).await.is_ok()).await;
    let owners: Vec<String> = sentinels.servers()[master].ask(&["KEYS", "*:owner"]).await;
    assert_eq!(owners.len(), 1);
    eventually("no client uses the former master", async || {
        let inboxes = old.try_ask::<Vec<String>>(&["PUBSUB", "CHANNELS", "tasklock:*"]).await;
        inboxes.is_ok_and(|inboxes| inboxes.is_empty())
    })
    .await;
    held.release().await.unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
}

/// The former master accepts releases that the new one lacks. The client repeats them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_released_during_a_failover_are_free() {
    let sentinels = RedisSentinels::start().await;
    let lock = locker(&sentinels).await;
    let locks = BusyLocks::start(&lock, 100);
    locks.go_on().await;
    sentinels.servers()[0].cut_off_replicas().await;
    locks.go_on().await;
    fail_over(&sentinels).await;
    locks.go_on().await;
}

/// The new master may not know that the lock was broken, and the holder may be dead. So the client repeats the call.
#[tokio::test]
async fn a_lock_broken_before_a_failover_stays_broken() {
    let sentinels = RedisSentinels::start().await;
    let (here, there) = (locker(&sentinels).await, locker(&sentinels).await);
    let held = here.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    for server in sentinels.servers() {
        eventually("the lock has no expiry at any server", async || {
            server.keys().await.iter().any(|(key, ttl)| key.ends_with(":owner") && *ttl == -1)
        })
        .await;
    }
    sentinels.servers()[0].cut_off_replicas().await;
    assert!(there.break_lock("job").await.unwrap());
    soon("its holder is notified", held.lost()).await;
    fail_over(&sentinels).await;
    soon("the lock is free", there.acquire("job")).await.unwrap().release().await.unwrap();
}

/// One sentinel that answers is enough.
#[tokio::test]
async fn one_sentinel_that_answers_is_enough() {
    let sentinels = RedisSentinels::start().await;
    let [first, second, third] = sentinels.sentinels() else { panic!("three") };
    first.pause();
    soon("connect with one hung sentinel", locker(&sentinels))
        .await
        .acquire("job")
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    second.kill();
    soon("connect with one hung and one stopped sentinel", locker(&sentinels))
        .await
        .acquire("job")
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    third.kill();
    let error = soon("`connect` returns an error", connect(url(&sentinels))).await.unwrap_err();
    assert!(matches!(error, LockError::Backend(_)) && error.is_retryable(), "{error:?}");
    first.resume();
    soon("connect with one working sentinel", locker(&sentinels))
        .await
        .acquire("job")
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

/// The client does not wait for a paused sentinel: meanwhile, another client cannot even connect five times.
#[tokio::test]
async fn a_hung_sentinel_causes_no_delay() {
    let sentinels = RedisSentinels::start().await;
    let others = sentinels.sentinels()[1..].iter().map(|sentinel| format!("127.0.0.1:{}", sentinel.port()));
    let others = RedisConfig::sentinel(others, sentinels.service()).unwrap();
    sentinels.sentinels()[0].pause();
    let five_times = async {
        for _ in 0..5 {
            others.clone().connect().await.unwrap();
        }
    };
    tokio::select! {
        biased;
        _ = client(&sentinels) => {}
        () = five_times => panic!("the client waited for the hung sentinel"),
    }
    sentinels.sentinels()[0].resume();
}

/// One sentinel still names the former master. The client follows the majority.
#[tokio::test]
async fn a_sentinel_with_an_old_view_is_outvoted() {
    let sentinels = RedisSentinels::start().await;
    let stale = &sentinels.sentinels()[0];
    stale.pause();
    sentinels.servers()[0].pause();
    let named = async || {
        let (_, port): (String, u16) =
            sentinels.sentinels()[1].ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", sentinels.service()]).await;
        port
    };
    eventually("the other two sentinels name a new master", async || named().await != sentinels.servers()[0].port())
        .await;
    let port = named().await;
    sentinels.servers()[0].resume();
    let lock = locker(&sentinels).await;
    let held = lock.acquire("job").await.unwrap();
    let new = sentinels.servers().iter().find(|server| server.port() == port).unwrap();
    let owners: Vec<String> = new.ask(&["KEYS", "*:owner"]).await;
    assert_eq!(owners.len(), 1, "the lock was not released at each server");
    held.release().await.unwrap();
    stale.resume();
}

/// A replica must not repeat the notifications of its master. Otherwise a client that is still connected to a former
/// master might receive a grant after the lock went to another client.
#[tokio::test]
async fn a_replica_repeats_no_notifications() {
    let sentinels = RedisSentinels::start().await;
    let [master, replica, _] = sentinels.servers() else { panic!("three") };
    let (here, there) = (locker(&sentinels).await, locker(&sentinels).await);
    let held = here.acquire("job").await.unwrap();
    let waiter = tokio::spawn(async move { there.acquire("job").await });
    eventually("the waiter is in the wait queue", async || {
        here.inspect("job").await.is_ok_and(|state| state.waiters == Some(1))
    })
    .await;
    let (sender, mut messages) = tokio::sync::mpsc::unbounded_channel();
    let client = Client::open(format!("{}?protocol=resp3", replica.plain_url())).unwrap();
    let config = patient().set_push_sender(sender);
    let mut left_behind = client.get_multiplexed_async_connection_with_config(&config).await.unwrap();
    let inboxes: Vec<String> = master.ask(&["PUBSUB", "CHANNELS", "tasklock:*"]).await;
    assert_eq!(inboxes.len(), 2);
    left_behind.subscribe(&inboxes).await.unwrap();
    held.release().await.unwrap();
    soon("the waiter gets the lock", waiter).await.unwrap().unwrap().release().await.unwrap();
    let _: i64 = master.ask(&["PUBLISH", &inboxes[0], "the end"]).await;
    let message = loop {
        let push = soon("a notification arrives", messages.recv()).await.unwrap();
        if push.kind == PushKind::Message {
            break push.data[1].clone();
        }
    };
    assert_eq!(message, Value::BulkString("the end".into()));
}

/// Makes the sentinels replace the first master, which remains a master: as if only the sentinels had lost the
/// connection to it. Returns the new master.
async fn replace_master_unnoticed(sentinels: &RedisSentinels) -> usize {
    let _: Value = sentinels.servers()[0].ask(&["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]).await;
    eventually("a failover begins", async || {
        let words = ["SENTINEL", "FAILOVER", sentinels.service()];
        sentinels.sentinels()[0].try_ask::<Value>(&words).await.is_ok()
    })
    .await;
    sentinels.another_than(0).await
}

/// Waits until the client has moved from the first master to this one, and checks that its locks are there.
async fn has_moved_to(sentinels: &RedisSentinels, master: usize, lock: &Locker) {
    let inboxes = async |server: usize| {
        sentinels.servers()[server].ask::<Vec<String>>(&["PUBSUB", "CHANNELS", "tasklock:*"]).await
    };
    eventually("the client is subscribed only at the new master", async || {
        inboxes(master).await.len() == 1 && inboxes(0).await.is_empty()
    })
    .await;
    assert_eq!(sentinels.role_of(0).await, "master", "the former master must not notice the failover");
    let held = lock.acquire("job").await.unwrap();
    let owners: Vec<String> = sentinels.servers()[master].ask(&["KEYS", "*:owner"]).await;
    assert_eq!(owners.len(), 1, "the lock was not released at each server");
    held.release().await.unwrap();
}

/// The client listens to a sentinel that was down at first, and to restarted sentinels.
#[tokio::test]
async fn restarted_sentinels_are_used() {
    let sentinels = RedisSentinels::start().await;
    let [first, second, third] = sentinels.sentinels() else { panic!("three") };
    third.kill();
    let lock = locker(&sentinels).await;
    third.restart();
    for sentinel in [first, second] {
        sentinel.kill();
        sentinel.restart();
    }
    let master = replace_master_unnoticed(&sentinels).await;
    has_moved_to(&sentinels, master, &lock).await;
}

/// The client misses the notification of a failover. It finds the new master when it can listen again.
#[tokio::test]
async fn a_client_finds_the_master_after_a_missed_notification() {
    let sentinels = RedisSentinels::start().await;
    let lock = locker(&sentinels).await;
    let channels = async |rule: &str| {
        for sentinel in sentinels.sentinels() {
            let _: Value = sentinel.ask(&["ACL", "SETUSER", "default", rule]).await;
        }
    };
    // This also disconnects the clients that listen.
    channels("resetchannels").await;
    let master = replace_master_unnoticed(&sentinels).await;
    channels("allchannels").await;
    has_moved_to(&sentinels, master, &lock).await;
}

/// A master that the sentinels do not know, and a server that is no sentinel.
#[tokio::test]
async fn a_master_unknown_to_the_sentinels() {
    let sentinels = RedisSentinels::start().await;
    let error = connect(format!("{}?service=invoices", sentinels.plain_url())).await.unwrap_err();
    assert!(
        !error.is_retryable() && error.to_string().contains("does not monitor a master named `invoices`"),
        "{error}"
    );
    let server = format!("redis-sentinel://127.0.0.1:{}", sentinels.servers()[0].port());
    let error = connect(server).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("unknown command"), "{error}");
}

/// The dead sentinel may know the name, so a retry can succeed.
#[tokio::test]
async fn a_dead_sentinel_hides_no_misspelt_name() {
    let sentinels = RedisSentinels::start().await;
    sentinels.sentinels()[0].kill();
    let error = connect(format!("{}?service=invoices", sentinels.plain_url())).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    assert!(error.source().is_some(), "the error of the driver is missing: {error}");
    for cause in ["cannot be reached", "does not monitor a master named `invoices`"] {
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_database_loses_no_update() {
    let sentinels = RedisSentinels::start().await;
    add_to_a_fenced_database(Scene::on(&sentinels.servers()[0]).at(url(&sentinels))).await;
}

#[tokio::test]
async fn the_plain_address_of_a_sentinel_gets_a_hint() {
    let (log, _gathering) = tasklock_tests::logged();
    let group = RedisSentinels::start().await;
    tasklock::connect(group.sentinels()[0].url()).await.unwrap();
    assert_eq!(log.count("is a sentinel"), 1, "{:?}", log.lines());
}
