//! The requests of a fleet in which nothing happens.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tasklock::{
    Locker, MemoryLock,
    backend::{AcquireReply, AsyncLock, Claim, ReleaseReply, RenewReply, Request, StepResult},
    inspect::LockState,
    keys::Key,
};
use tokio::time::sleep;

use super::S;

/// Counts one request for each key of each call.
#[derive(Clone, Debug)]
struct Counted(MemoryLock, Arc<AtomicUsize>);

impl AsyncLock for Counted {
    tasklock_tests::forward!(0: capabilities, ping);

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        self.1.fetch_add(1, Relaxed);
        self.0.try_acquire(request).await
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        self.1.fetch_add(claims.len(), Relaxed);
        self.0.renew(claims).await
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        self.1.fetch_add(1, Relaxed);
        self.0.release(claim).await
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        self.1.fetch_add(1, Relaxed);
        self.0.inspect(key).await
    }
}

/// The documentation of `Shards` has this formula.
#[tokio::test(start_paused = true)]
async fn a_calm_fleet_makes_nine_requests_for_each_shard_and_seventeen_for_each_instance_in_a_ttl() {
    for (count, size) in [(16, 1), (16, 3), (64, 2), (16, 8), (4, 8)] {
        let store = Counted(MemoryLock::new(), Arc::default());
        let start = |_| {
            let shards = Locker::new(store.clone()).unwrap().shards("outbox", count);
            tokio::spawn(shards.until(pending::<()>()).run(|_| pending()))
        };
        let instances: Vec<_> = (0..size).map(start).collect();
        sleep(S(121)).await;
        store.1.store(0, Relaxed);
        sleep(S(8 * 30)).await;
        let requests = store.1.load(Relaxed) / 8;
        // Each shard that has an owner is renewed three times.
        let expected = 3 * count as usize..=9 * count as usize + 17 * size;
        assert!(expected.contains(&requests), "{requests} for {count} shards on {size} instances");
        instances.iter().for_each(|instance| instance.abort());
    }
}
