//! Statements that change several locks must not wait for each other in a circle.

use std::{assert_matches, time::Duration};

use tasklock::{
    Ttl,
    backend::{AcquireReply, AsyncLock as _, Claim, Clock, Intent, LeaseId, Mode, ReleaseReply, RenewReply, Request},
    inspect::Owner,
    keys::Key,
    postgres::PostgresLock,
};
use tasklock_tests::{
    eventually, name,
    servers::postgres::{client, shared},
};
use tokio::time::timeout;

fn requests(keys: &[Key], intent: Intent) -> Vec<Request> {
    let (owner, now) = (Owner::this_process(), Clock::current().now());
    let ttl = Ttl::For(Duration::from_secs(20));
    keys.iter().map(|key| Request::new(key.clone(), LeaseId::fresh(), ttl, intent, owner.clone(), now)).collect()
}

/// A grant to a waiter lasts for 1 s only. The next attempt confirms it.
async fn acquire(store: &PostgresLock, request: &Request) {
    while let AcquireReply::Busy(_) = store.try_acquire(request).await.unwrap() {
        let _ = timeout(Duration::from_secs(1), store.wait(request)).await;
    }
}

async fn release(store: &PostgresLock, requests: Vec<Request>) {
    for request in requests {
        store.release(&Claim::of(&request)).await.unwrap();
    }
}

/// Writers of several locks become readers in one renewal. Meanwhile, another client acquires all of these locks in one
/// step.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_readers_and_a_call_for_several_keys() {
    let url = shared().await.url();
    let (here, there) = (client(&url).await, client(&url).await);
    let keys: Vec<_> = (0..8).map(|_| Key::new(name("all")).unwrap()).collect();
    let others = tokio::spawn({
        let keys = keys.clone();
        async move {
            loop {
                let all = requests(&keys, Intent::Try);
                there.extensions().acquire_all.unwrap().try_acquire_all(&all).await.unwrap();
                release(&there, all).await;
            }
        }
    });
    for _ in 0..20 {
        let all = requests(&keys, Intent::Wait);
        for request in &all {
            acquire(&here, request).await;
        }
        let mut claims: Vec<_> = all.iter().map(Claim::of).collect();
        claims.iter_mut().for_each(|claim| claim.mode = Mode::Shared);
        for reply in here.renew(&claims).await {
            assert_matches!(reply, Ok(RenewReply::Held { .. }));
        }
        release(&here, all).await;
    }
    assert!(!others.is_finished(), "a call for several keys failed");
    others.abort();
}

/// A writer becomes a reader while another client releases the lease. Both must take the advisory lock before the row
/// lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_reader_and_its_release() {
    let (server, key) = (shared().await, Key::new(name("reader")).unwrap());
    let (here, there) = (client(&server.url()).await, client(&server.url()).await);
    let request = requests(std::slice::from_ref(&key), Intent::Try).remove(0);
    acquire(&here, &request).await;
    let (mut step, watcher) = (server.client().await, server.client().await);
    let waiting = format!("SELECT FROM pg_stat_activity WHERE wait_event = 'advisory' AND query LIKE '%{key}%'");
    let wait = async |count| {
        eventually("statements wait", async || watcher.query(&waiting, &[]).await.unwrap().len() == count).await;
    };

    // Both statements wait for this transaction. The release goes on first, and then needs the row.
    let step = step.transaction().await.unwrap();
    step.batch_execute(&format!("SELECT tasklock.begin_step('{key}')")).await.unwrap();
    let claim = Claim::of(&request);
    let mut reader = claim.clone();
    reader.mode = Mode::Shared;
    let release = async { there.release(&claim).await };
    let renewal = async {
        wait(1).await;
        here.renew(&[reader]).await.remove(0)
    };
    let end = async {
        wait(2).await;
        step.commit().await.unwrap();
    };
    let (released, renewed, ()) = tokio::join!(release, renewal, end);
    assert_matches!(released, Ok(ReleaseReply::Released));
    assert_matches!(renewed, Ok(RenewReply::NotHeld));
}
