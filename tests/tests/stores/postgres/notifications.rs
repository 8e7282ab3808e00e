//! Waiters are notified if that is possible, and poll otherwise.

use std::{assert_matches, future::ready, time::Duration};

use tasklock::{
    backend::{AcquireReply, AsyncLock as _, Claim, Intent, Request, WaitReply},
    postgres::{PostgresLock, SCHEMA},
};
use tasklock_tests::{
    eventually, name,
    servers::{
        Fate, Proxy, Side,
        postgres::{FIRST_REVISION, Postgres, SECOND_REVISION, Settings, client, locker, own_server, shared, url_at},
    },
    soon,
};

use super::connections::request;

/// Returns a holder and a waiter of one client.
async fn holder_and_waiter(store: &PostgresLock, key: &str) -> (Claim, Request) {
    let (holder, waiter) = (request(key, Intent::Try), request(key, Intent::Wait));
    assert_matches!(store.try_acquire(&holder).await, Ok(AcquireReply::Granted(_)));
    assert_matches!(store.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));
    (Claim::of(&holder), waiter)
}

async fn notifies(store: &PostgresLock, (holder, waiter): (Claim, Request)) {
    store.release(&holder).await.unwrap();
    assert_matches!(soon("a notification", store.wait(&waiter)).await, Ok(WaitReply::Granted(_)));
}

/// The connection that shows that this waiter lives may execute the release, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_notifies_its_own_waiter_on_every_revision() {
    let server = Postgres::start(Settings::default());
    for script in [FIRST_REVISION, SECOND_REVISION, SCHEMA] {
        server.admin(&format!("DROP SCHEMA IF EXISTS tasklock CASCADE; {script}")).await;
        let store = client(&server.admin_url()).await;
        notifies(&store, holder_and_waiter(&store, "job").await).await;
    }
}

/// Commits with notifications take turns in the whole server. If they waited for the standby, all busy keys would.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_notification_does_not_wait_for_the_standby() {
    let primary = own_server().await;
    let standby = primary.synchronous_standby().await;
    let store = client(&primary.url()).await;
    let both = holder_and_waiter(&store, "job").await;
    standby.pause();
    notifies(&store, both).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_server_is_not_taken_for_a_pooler() {
    // Delays the empty notification, which tests the connection, by more than half of the time limit.
    let fate = |packet: &[u8]| {
        let is_empty_notification = packet[0] == b'A' && packet.ends_with(b"\0\0");
        ready(if is_empty_notification { Fate::Delay(Duration::from_secs(3)) } else { Fate::Pass })
    };
    let slow = Proxy::deciding(shared().await.port(), Side::Server, fate).await;
    let store = client(&url_at(slow.port())).await;
    assert!(store.capabilities().notifies);
    soon("the listener", store.event()).await;
    notifies(&store, holder_and_waiter(&store, &name("slow")).await).await;
}

/// Before version 17, the queue has 8 GB. The test then replaces the functions that use the queue.
async fn fill_queue(server: &Postgres) -> impl AsyncFnOnce() {
    let is_adjustable = server.count("SELECT FROM pg_settings WHERE name = 'max_notify_queue_pages'").await == 1;
    let (stuck, sender) = (server.client().await, server.client().await);
    let (notify, usage) = ("pg_catalog.pg_notify", "pg_catalog.pg_notification_queue_usage");
    if is_adjustable {
        stuck.batch_execute("LISTEN stuck").await.unwrap();
        stuck.batch_execute("BEGIN").await.unwrap();
        while sender.batch_execute("SELECT pg_notify('stuck', repeat('x', 7000))").await.is_ok() {}
    } else {
        let full = format!(
            "ALTER FUNCTION {notify} RENAME TO real_notify; ALTER FUNCTION {usage} RENAME TO real_usage;
             CREATE FUNCTION {usage}() RETURNS float8 LANGUAGE sql AS 'SELECT 1.0';
             CREATE FUNCTION {notify}(text, text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
                 RAISE program_limit_exceeded USING MESSAGE = 'too many notifications in the NOTIFY queue';
             END $$"
        );
        sender.batch_execute(&full).await.unwrap();
    }
    async move || {
        let empty = format!(
            "CREATE OR REPLACE FUNCTION {usage}() RETURNS float8 LANGUAGE sql AS 'SELECT real_usage()';
             CREATE OR REPLACE FUNCTION {notify}(text, text) RETURNS void LANGUAGE sql AS 'SELECT real_notify($1, $2)'"
        );
        stuck.batch_execute(if is_adjustable { "COMMIT" } else { &empty }).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_poll_while_the_queue_of_notifications_is_full() {
    let server = own_server().await;
    if server.count("SELECT FROM pg_settings WHERE name = 'max_notify_queue_pages'").await == 1 {
        server.reconfigure(&["max_notify_queue_pages = 64"], &[]);
    }
    let earlier = locker(&server.url()).await;
    let empty_queue = fill_queue(&server).await;
    let later = locker(&server.url()).await;
    let advice = later.findings().await.unwrap().advice;
    assert_matches!(&advice[..], [one] if one.found.contains("queue of notifications"));
    for (holder, waiter) in [(&later, earlier.clone()), (&earlier, later.clone())] {
        let held = holder.acquire("job").await.unwrap();
        let waiting = tokio::spawn(async move { waiter.acquire("job").await });
        eventually("a waiter", async || holder.inspect("job").await.unwrap().waiters == Some(1)).await;
        held.release().await.unwrap();
        soon("the lock", waiting).await.unwrap().unwrap().release().await.unwrap();
    }
    empty_queue().await;
    eventually("both listen", async || {
        server.count("SELECT FROM pg_locks WHERE mode = 'ShareLock' AND objsubid = 1").await == 2
    })
    .await;
}
