//! Faults of a server: ended and half-open connections, restarts, failovers, a wrong clock.

use std::{assert_matches, time::Duration};

use tasklock::{
    LockError, Renew, Ttl,
    backend::{AcquireReply, AsyncLock as _, Clock, Event, Intent, LeaseId, Request},
    inspect::Owner,
    keys::Key,
    postgres::CheckIn as _,
};
use tasklock_tests::{
    eventually, name,
    servers::{
        Proxy,
        postgres::{Postgres, Settings, builder, client, locker, own_server, prepare, shared, url_at},
    },
    soon,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ended_connections_lose_no_lock_and_no_waiter() {
    let server = own_server().await;
    let (here, there, key) = (locker(&server.url()).await, locker(&server.url()).await, name("ended"));
    let held = here.acquire(&key).await.unwrap();
    let waiting = tokio::spawn({
        let key = key.clone();
        async move { there.acquire(key).await }
    });
    eventually("a waiter", async || here.inspect(&key).await.is_ok_and(|state| state.waiters == Some(1))).await;
    server.admin("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'tasklock'").await;
    // A call in progress can fail.
    eventually("a renewal", async || held.extend(Duration::from_secs(30)).await.is_ok()).await;
    held.release().await.unwrap();
    drop(soon("the lock", waiting).await.unwrap().unwrap());
}

/// After a crash, this server has lost all commits that have not waited for the disk.
async fn forgetful_server() -> Postgres {
    let configuration = vec!["synchronous_commit = off".to_owned()];
    let server = Postgres::start(Settings { configuration, ..Settings::default() });
    prepare(&server).await;
    server.admin("CHECKPOINT").await;
    // This process would write the other commits to the disk soon after.
    let pause_writer = "DO $$ BEGIN
            EXECUTE (SELECT format('COPY (SELECT) TO PROGRAM ''cat; kill -STOP %s''', pid)
                       FROM pg_stat_activity WHERE backend_type = 'walwriter');
        END $$";
    server.admin(pause_writer).await;
    server
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_and_tokens_survive_a_crash() {
    let server = forgetful_server().await;
    let (lock, key) = (locker(&server.url()).await, name("crash"));
    let before = lock.acquire(&key).await.unwrap();
    server.kill();
    server.restart();
    let other = locker(&server.url()).await;
    assert!(other.acquire_if_free(&key).await.unwrap().is_none(), "two holders");
    before.extend(Duration::from_secs(30)).await.unwrap();
    let token = before.fencing_token();
    before.release().await.unwrap();
    assert!(soon("the lock", other.acquire(&key)).await.unwrap().fencing_token() > token);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_survives_a_crash() {
    let server = forgetful_server().await;
    locker(&server.url()).await.value("import").set("done", Ttl::Never).await.unwrap();
    server.kill();
    server.restart();
    assert_eq!(locker(&server.url()).await.value("import").get().await.unwrap().as_deref(), Some("done"));
}

/// A notified waiter with a positive inbox may start at once. A waiter that polls starts after its next call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_to_a_waiter_survives_a_crash() {
    let server = forgetful_server().await;
    for (key, inbox) in [("notified", "7"), ("polls", "NULL")] {
        let acquire =
            |id| format!("tasklock.acquire('{key}', md5('{id}')::uuid, 0, 30000, true, {inbox}, '{{a,b,1,c}}')");
        let (former, next) = (acquire("former"), acquire("next"));
        let pass_on = format!(
            "DO $$ BEGIN
                PERFORM set_config('tasklock.inbox', '7', false);
                ASSERT ({former}).token > 0;
                COMMIT;
                ASSERT ({next}).ahead = 0;
                COMMIT;
                ASSERT tasklock.release('{key}', md5('former')::uuid, false);
                COMMIT;
                IF {inbox} IS NULL THEN
                    ASSERT ({next}).token > 0;
                    COMMIT;
                END IF;
            END $$"
        );
        server.admin(&pass_on).await;
        server.kill();
        server.restart();
        let granted =
            format!("SELECT FROM tasklock.entry WHERE key = '{key}' AND lease_id = md5('next')::uuid AND token > 0");
        assert_eq!(server.count(&granted).await, 1, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_server_is_an_outage() {
    let server = own_server().await;
    let lock = builder(&server.url()).await.wait(Duration::from_millis(300)).build().unwrap();
    server.admin("ALTER ROLE service SET default_transaction_read_only = on").await;
    server.admin("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'service'").await;
    let error = lock.acquire("job").await.unwrap_err();
    assert_matches!(&error, LockError::Backend(outage) if outage.is_retryable());
    server.admin("ALTER ROLE service RESET default_transaction_read_only").await;
    server.admin("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'service'").await;
    eventually("the lock", async || lock.acquire("job").await.is_ok()).await;
}

/// The server still has the old connection. The new one must not wait for the end of the old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_open_connection_loses_no_notification() {
    let (server, key) = (shared().await, Key::new(name("frozen")).unwrap());
    let (proxy, admin) = (Proxy::to(server.port()).await, server.client().await);
    // Only notifications pass through the proxy.
    let url = format!("{}?direct={}?application_name=frozen", server.plain_url(), url_at(proxy.port()));
    let store = client(&url).await;
    assert_matches!(soon("the first connection", store.event()).await, Event::Recheck);
    let held = locker(&server.url()).await.acquire(key.as_str()).await.unwrap();
    let (owner, now) = (Owner::this_process(), Clock::current().now());
    let waiter = Request::new(key, LeaseId::fresh(), Ttl::Never, Intent::Wait, owner, now);
    assert_matches!(store.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));

    proxy.freeze();
    assert_matches!(soon("the second connection", store.event()).await, Event::Recheck);
    // The waiter has polled meanwhile.
    assert_matches!(store.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));
    let old_first = "SELECT pid FROM pg_stat_activity WHERE application_name = 'frozen' ORDER BY backend_start";
    let sessions = async || admin.query(old_first, &[]).await.unwrap();
    eventually("no further sessions", async || sessions().await.len() == 2).await;
    // The server notices the end of the old connection.
    server.admin(&format!("SELECT pg_terminate_backend({})", sessions().await[0].get::<_, i32>(0))).await;
    eventually("only one session is left", async || sessions().await.len() == 1).await;
    held.release().await.unwrap();
    soon("a notification", store.wait(&waiter)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_rise_after_a_failover() {
    let primary = own_server().await;
    primary.set_quarantine(0).await;
    let replica = primary.replica();
    let url = format!("postgres://service@127.0.0.1:{},127.0.0.1:{}/postgres", replica.port(), primary.port());
    let (here, there, key) = (locker(&url).await, locker(&url).await, name("failover"));
    let kept = here.acquire("kept").await.unwrap();
    let client = replica.client().await;
    let grants = "SELECT FROM tasklock.entry";
    eventually("the replica has a grant", async || !client.query(grants, &[]).await.unwrap().is_empty()).await;
    // The replica misses the next grant.
    replica.stop();
    let old = here.acquire(&key).await.unwrap();
    primary.kill();
    replica.restart();
    replica.admin("SELECT pg_promote()").await;

    let new = soon("the lost lock", there.acquire(&key)).await.unwrap();
    assert!(new.fencing_token() > old.fencing_token(), "{new:?} {old:?}");
    let mut client = replica.client().await;
    assert_matches!(old.check_in(&client.transaction().await.unwrap()).await, Err(LockError::Lost { .. }));
    new.check_in(&client.transaction().await.unwrap()).await.unwrap();
    kept.extend(Duration::from_secs(30)).await.unwrap();
}

/// Sets the server's clock. The test has renamed the function that reads the time to `real_clock`.
async fn jump(server: &Postgres, by: &str) {
    let clock = "CREATE OR REPLACE FUNCTION pg_catalog.clock_timestamp() RETURNS timestamptz LANGUAGE sql";
    server.admin(&format!("{clock} AS $$ SELECT real_clock() + interval '{by}' $$")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_rise_when_the_clock_jumps() {
    let server = own_server().await;
    server.admin("ALTER FUNCTION pg_catalog.clock_timestamp() RENAME TO real_clock").await;
    jump(&server, "0 h").await;
    let (here, there, key) = (locker(&server.url()).await, locker(&server.url()).await, name("clock"));
    let first = here.key(&*key).renew(Renew::Off).acquire().await.unwrap();
    jump(&server, "1 h").await;
    let second = soon("the lock after an early end", there.acquire(&key)).await.unwrap();
    let waiting = tokio::spawn({
        let key = key.clone();
        async move { here.acquire(key).await }
    });
    eventually("a waiter", async || there.inspect(&key).await.unwrap().waiters == Some(1)).await;
    jump(&server, "-1 h").await;
    let old = [first.fencing_token(), second.fencing_token()];
    second.release().await.unwrap();
    let third = soon("the lock after a release", waiting).await.unwrap().unwrap();
    assert!(old[0] < old[1] && old[1] < third.fencing_token(), "{old:?} {third:?}");
    for old in old {
        let late = server.client().await.batch_execute(&format!("SELECT tasklock.check('{key}', {old})")).await;
        assert_eq!(late.unwrap_err().code().unwrap().code(), "TL001");
    }
}
