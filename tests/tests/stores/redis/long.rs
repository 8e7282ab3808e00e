//! A reader, a permit or a set of keys that is cancelled at any await leaves nothing in Redis, with any fault.

use std::pin::pin;

use tasklock::{
    Locker, RedisConfig, RedisLock,
    inspect::Stats,
    locks::KeyLock,
    testing::{Fault, Faulty, Op, poll_times, until_quiet},
};
use tasklock_tests::{
    cancellation::{FAULTS, Lockers, drop_everywhere_wanting},
    eventually,
    servers::{RedisServer, Server as _},
};

async fn backend(url: &str) -> RedisLock {
    RedisConfig::from_url(url).unwrap().connect().await.unwrap()
}

async fn drop_everywhere_in_redis(want: fn(&Locker, &str) -> KeyLock) {
    let server = RedisServer::start();
    let url = &server.url();
    let make = async || {
        let (backend_here, faults) = Faulty::new(backend(url).await);
        let (lock, other) = (Locker::new(backend_here).unwrap(), Locker::new(backend(url).await).unwrap());
        Lockers::new((lock, faults), other)
    };
    let is_empty = async |lockers: &Lockers, fault| {
        lockers.settled(fault).await;
        let state = lockers.other.inspect(&lockers.key).await.unwrap();
        state.is_free() && state.waiters == Some(0)
    };
    drop_everywhere_wanting(make, is_empty, Op::TryAcquire, want).await;
    server.assert_clean().await;
}

#[tokio::test]
async fn readers() {
    drop_everywhere_in_redis(|lock, key| lock.rw(key).reader()).await;
}

#[tokio::test]
async fn permits() {
    drop_everywhere_in_redis(|lock, key| lock.semaphore(key, 1)).await;
}

/// Several locks at once, all free or one of them held.
#[tokio::test]
async fn sets() {
    let server = RedisServer::start();
    let other = Locker::new(backend(&server.url()).await).unwrap();
    let names = ["a", "b", "c"];
    for fault in FAULTS {
        for held in [None, Some("b")] {
            for polls in 0.. {
                let (backend_here, faults) = Faulty::new(backend(&server.url()).await);
                let lock = Locker::new(backend_here).unwrap();
                let mut blocker = None;
                if let Some(name) = held {
                    blocker = Some(other.acquire(name).await.unwrap());
                }
                if let Some(fault) = fault {
                    faults.next(Op::TryAcquireAll, fault);
                }
                let outcome = poll_times(pin!(lock.all(names).acquire()), polls).await;
                let done = outcome.map(|outcome| drop(outcome.expect("the locks"))).is_some();
                drop(blocker);
                until_quiet(&lock).await;
                until_quiet(&other).await;
                let at = format!("{fault:?}, {held:?} is held, dropped after {polls}");
                let is_left = async || {
                    let states = other.inspect_all(names).await.unwrap();
                    states.iter().any(|(_, state)| !state.is_free() || state.waiters != Some(0))
                };
                if matches!(fault, Some(Fault::Straggle(_))) {
                    eventually("the effects of delayed calls are undone", async || !is_left().await).await;
                }
                assert!(!is_left().await, "{at}: {:?}", other.inspect_all(names).await);
                assert_eq!(lock.stats(), Stats::default(), "{at}");
                if done || (held.is_some() && polls > 12) {
                    break;
                }
                assert!(polls < 1_000, "{at}: never done");
            }
        }
    }
}
