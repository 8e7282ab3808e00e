//! Only a master that its replicas follow may say that a ticket has ended.

use std::{assert_matches, time::Duration};

use tasklock::{LockError, Ticket, Ttl, connector, locks::ReleaseOutcome};
use tasklock_tests::servers::{RedisPair, Server as _};
use tokio::join;

use super::{locker, url};

#[tokio::test]
async fn a_deposed_master_ends_no_ticket_of_its_successor() {
    let RedisPair { master, replica } = RedisPair::start().await;
    let stale = connector(url(&master, "timeout=3s")).await.unwrap().patience(Duration::ZERO).build().unwrap();
    let promoted = RedisPair::of(replica).await;
    let lock = locker(&promoted.master, "timeout=30s").await;
    let ticket = Ticket::new(Ttl::Never).unwrap();
    lock.acquire("k").await.unwrap().park(&ticket, "").await.unwrap();

    let parked = stale.ticket("k", &ticket);
    let (renewed, resumed, released) = join!(parked.renew(), parked.resume(), parked.release());
    for outcome in [renewed, resumed.map(drop), released.map(drop)] {
        assert_matches!(&outcome, Err(LockError::Backend(error)) if error.is_retryable());
    }

    let unknown = lock.ticket("k", &Ticket::new(Ttl::Never).unwrap());
    assert_matches!(unknown.renew().await, Err(LockError::TicketEnded { .. }));
    assert_eq!(lock.ticket("k", &ticket).release().await.unwrap(), ReleaseOutcome::Released);
}
