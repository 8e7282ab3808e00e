//! Steps that wait for a connection share a statement and a commit.

use std::time::Duration;

use tasklock::{Guard, Locker, locks::ReleaseOutcome};
use tasklock_tests::{
    eventually,
    servers::postgres::{Bouncer, Postgres, builder, locker, own_server},
    soon,
};
use tokio::task::JoinSet;

const LONG: Duration = Duration::from_secs(600);
pub(super) const WAITS_FOR_THE_STANDBY: &str = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
pub(super) const HELD: &str = "SELECT FROM tasklock.entry WHERE expires > now() AND token IS NOT NULL";

/// With one connection and one thread, all tasks but the first find the connection busy.
async fn narrow(server: &Postgres) -> Locker {
    let url = format!("{}?connections=1&timeout=60s", server.plain_url());
    builder(&url).await.owner_name("narrow").ttl(LONG).patience(Duration::from_secs(60)).build().unwrap()
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("job:'{number}"))
}

async fn try_each(lock: &Locker, keys: impl Iterator<Item = String>) -> Vec<Guard> {
    let tries: JoinSet<_> =
        keys.map(|key| lock.key(key)).map(|key| async move { key.acquire_if_free().await }).collect();
    soon("all tries", tries.join_all()).await.into_iter().filter_map(Result::unwrap).collect()
}

pub(super) async fn release_each(guards: Vec<Guard>) {
    for released in guards.into_iter().map(Guard::release).collect::<JoinSet<_>>().join_all().await {
        assert_eq!(released.unwrap(), ReleaseOutcome::Released);
    }
}

pub(super) async fn transactions(server: &Postgres) -> usize {
    server.count("SELECT DISTINCT xmin::text FROM tasklock.entry").await
}

#[tokio::test]
async fn free_keys_share_a_commit_and_busy_keys_stay_busy() {
    let server = own_server().await;
    let (lock, other) = (narrow(&server).await, locker(&server.url()).await);
    let _busy = other.acquire("job:'7").await.unwrap();
    let mut last = None;
    for _ in 0..3 {
        let guards = try_each(&lock, keys(20)).await;
        assert_eq!(guards.len(), 19);
        assert!(transactions(&server).await <= 4, "a commit for each key");
        assert!(guards.iter().map(|guard| guard.fencing_token()).min() > last, "tokens must rise");
        last = guards.iter().map(|guard| guard.fencing_token()).max();
        assert!(try_each(&other, keys(20)).await.is_empty(), "two holders");
        assert_eq!(other.inspect("job:'19").await.unwrap().holder.unwrap().owner.name(), "narrow");
        release_each(guards).await;
        assert_eq!(server.count(HELD).await, 1);
    }
}

#[tokio::test]
async fn a_release_in_a_crowd_still_serves_its_waiter() {
    let server = own_server().await;
    let (lock, other) = (narrow(&server).await, narrow(&server).await);
    let guards = try_each(&lock, keys(20)).await;
    let waiters: JoinSet<_> =
        keys(10).map(|key| other.key(key)).map(|key| async move { key.acquire().await }).collect();
    eventually("all wait", async || server.count("SELECT FROM tasklock.entry WHERE token IS NULL").await == 10).await;
    release_each(guards).await;
    let next: Vec<_> = soon("all hand-overs", waiters.join_all()).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(server.count(&format!("{HELD} AND expires > now() + interval '1 min'")).await, next.len());
}

#[tokio::test]
async fn a_batch_keeps_to_withdrawals_and_open_checks() {
    let server = own_server().await;
    let (lock, writer) = (narrow(&server).await, server.client().await);
    let guard = lock.acquire("checked").await.unwrap();
    writer.batch_execute(&format!("BEGIN; SELECT tasklock.check('checked', {})", guard.fencing_token())).await.unwrap();
    guard.release().await.unwrap();
    let id = "'00000000000000000000000000000007'";
    server.admin(&format!("SELECT tasklock.release('withdrawn', {id}, true)")).await;
    let batch = format!(
        "SELECT FROM unnest(tasklock.batch('{{a,a,a}}', '{{checked,withdrawn,free}}', ARRAY[gen_random_uuid(), {id}, \
         gen_random_uuid()], '{{0,0,0}}', '{{9000,9000,9000}}', NULL, array_fill('1'::text, '{{12}}'))) token WHERE token > 0"
    );
    assert_eq!(server.count(&batch).await, 1);
    assert_eq!(server.count(&format!("{HELD} AND key = 'free'")).await, 1);
}

#[tokio::test]
async fn a_role_that_may_not_call_the_batch_gets_its_locks() {
    let server = own_server().await;
    server.admin("REVOKE ALL ON FUNCTION tasklock.batch FROM service").await;
    assert_eq!(try_each(&narrow(&server).await, keys(20)).await.len(), 20);
}

/// The last key of the batch is busy, and the service has switched off the wait for the disk.
#[tokio::test]
async fn grants_and_long_releases_survive_a_crash_and_a_failover() {
    let primary = own_server().await;
    let standby = primary.synchronous_standby().await;
    primary.admin("ALTER ROLE service SET synchronous_commit = off").await;
    primary.set("wal_writer_delay", "10s").await;
    let (lock, other) = (narrow(&primary).await, narrow(&primary).await);
    let _busy = other.acquire("job:'19").await.unwrap();
    let mut guards = try_each(&lock, keys(20)).await;
    primary.kill();
    primary.restart();
    assert_eq!(primary.count(HELD).await, 20, "after a crash");

    eventually("a new connection", async || lock.ping().await.is_ok()).await;
    release_each(guards.split_off(9)).await;
    let later = try_each(&lock, keys(30).skip(20).chain(keys(20).skip(19))).await;
    primary.kill();
    standby.admin("SELECT pg_promote()").await;
    assert_eq!(standby.count(HELD).await, 1 + guards.len() + later.len(), "after a failover");
}

#[tokio::test]
async fn releases_of_short_leases_share_a_statement_and_wait_for_no_disk() {
    let primary = own_server().await;
    let standby = primary.synchronous_standby().await;
    let lock = builder(&format!("{}&connections=1", primary.url())).await.ttl(Duration::from_secs(59)).build().unwrap();
    let guards = try_each(&lock, keys(20)).await;
    primary.admin("UPDATE tasklock.entry SET keep = true").await;
    standby.pause();
    release_each(guards).await;
    assert!(transactions(&primary).await <= 3, "a statement for each key");
    standby.resume();
}

/// A waiter behind a connection pooler polls. Its own call waits for the standby, and so covers the release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_to_a_waiter_that_polls_waits_for_no_disk() {
    let primary = own_server().await;
    let (standby, bouncer) = (primary.synchronous_standby().await, Bouncer::start(&primary));
    let lock =
        builder(&format!("{}?timeout=60s", primary.plain_url())).await.ttl(Duration::from_secs(59)).build().unwrap();
    let poller = builder(&format!("{}?timeout=60s", bouncer.plain_url())).await.patience(Duration::from_secs(60));
    let poller = poller.build().unwrap().key("job");
    let guard = lock.acquire("job").await.unwrap();
    let waiter = tokio::spawn(async move { poller.acquire().await });
    eventually("the waiter", async || lock.inspect("job").await.unwrap().waiters == Some(1)).await;
    standby.pause();
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released);
    eventually("the grant waits", async || primary.count(WAITS_FOR_THE_STANDBY).await > 0).await;
    assert!(!waiter.is_finished(), "a grant that the standby does not have");
    standby.resume();
    soon("the grant", waiter).await.unwrap().unwrap().check().unwrap();
}

/// An operator's open transaction blocks one connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_statement_delays_no_other_key() {
    let server = own_server().await;
    let (lock, operator) = (locker(&format!("{}?timeout=60s", server.plain_url())).await, server.client().await);
    let guard = lock.acquire("blocked").await.unwrap();
    operator.batch_execute("BEGIN; SELECT tasklock.revoke('blocked')").await.unwrap();
    drop(guard);
    let is_blocked = async || server.count("SELECT FROM pg_stat_activity WHERE wait_event = 'advisory'").await > 0;
    eventually("the release waits", is_blocked).await;
    assert_eq!(try_each(&lock, keys(200)).await.len(), 200);
}
