//! Drops acquisitions from a pool at each of their awaits.

use tasklock::{
    Locker,
    testing::{Faults, Op},
};

use crate::{
    cancellation::{Lockers, drop_everything_everywhere},
    eventually,
};

const POOL: &str = "pool";

/// Drops an acquisition from a pool after each possible number of polls. The only member is free, held, or released in
/// the meantime.
///
/// `make` returns a locker with its faults, and another locker on the same store.
///
/// # Panics
///
/// If the pool or the locker still has a lease or a waiter.
pub async fn drop_everywhere(make: impl AsyncFn() -> ((Locker, Faults), Locker), on: Op) {
    let make = async || {
        let (here, other) = make().await;
        other.pool(POOL).assign(["member"]).await.expect("a change");
        Lockers::new(here, other).with_key(POOL)
    };
    let is_empty = async |lockers: &Lockers, fault| {
        lockers.settled(fault).await;
        let pool = lockers.other.pool(POOL);
        eventually(&format!("the pool has no lease or waiter left, {fault:?} on {on:?}"), async || {
            let health = pool.health().await.expect("an answer");
            (health.locked, health.free, health.waiters) == (0, 1, 0)
        })
        .await;
        true
    };
    let take = async |lock: &Locker| lock.pool(POOL).acquire().await;
    let (hold, acquire) =
        (async |lockers: &Lockers| take(&lockers.other).await, async |lockers: &Lockers| take(&lockers.lock).await);
    drop_everything_everywhere(make, is_empty, on, hold, acquire).await;
}
