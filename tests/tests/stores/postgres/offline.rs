//! `start_offline=true`, with servers that turn out to differ from what their address promises.

use std::assert_matches;

use tasklock::{LockError, Ticket, Ttl, connect};
use tasklock_tests::{
    name,
    servers::postgres::{Bouncer, shared},
    shared::offline::Gates,
    soon, until_waiting,
};

use super::late::with_revision;

#[tokio::test]
async fn behind_a_pooler_waiters_poll() {
    let pooler = Bouncer::start(shared().await);
    let online = connect(pooler.url()).await.unwrap();
    let (gates, url) = Gates::before(&pooler.url());
    let lock = connect(url).await.unwrap();
    let key = name("offline");
    let guard = online.acquire(&key).await.unwrap();
    let job = lock.key(&key);
    let waiter = tokio::spawn(async move { job.acquire().await });
    gates.open();
    until_waiting(&online, &key, 1).await;
    assert!(!lock.capabilities().notifies);
    drop(guard);
    soon("the waiter has the lock", waiter).await.unwrap().unwrap().check().unwrap();
}

#[tokio::test]
async fn on_revision_4_tickets_become_unsupported() {
    let server = with_revision(4).await;
    let (gates, url) = Gates::before(&server.url());
    let lock = connect(url).await.unwrap();
    let parked = lock.ticket("job", &Ticket::new(Ttl::Never).unwrap());
    let (begun_offline, ()) = tokio::join!(biased; parked.renew(), async { gates.open() });
    assert_matches!(begun_offline, Err(LockError::TicketEnded { .. }));
    assert_matches!(parked.renew().await, Err(LockError::Unsupported { .. }));
    assert_eq!(lock.all(["a", "b"]).acquire().await.unwrap().len(), 2);
}
