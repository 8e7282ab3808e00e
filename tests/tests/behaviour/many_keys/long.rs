//! Calls with very many keys or tasks. A cost that grows with their square would keep each test busy for many minutes.

use std::{assert_matches, time::Duration};

use tasklock::{LockError, Locker, MemoryLock};
use tasklock_tests::other;
use tokio::{
    task::{JoinSet, yield_now},
    time::sleep,
};

use super::{MOST, keys};

#[tokio::test(start_paused = true)]
async fn a_body_runs_under_the_most_keys() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let body = async {
        for key in keys(MOST) {
            assert_matches!(lock.acquire(key).await, Err(LockError::WouldDeadlock { .. }));
            yield_now().await;
        }
    };
    lock.all(keys(MOST)).synchronized(body).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn any_waits_for_many_keys() {
    let (store, count) = (MemoryLock::new(), 20_000);
    let mut held = other(&store).all(keys(count)).acquire().await.unwrap();
    assert!(keys(count).all(|key| held.get(&key).is_some()));
    let any = other(&store).any(keys(count));
    let free_one = async {
        sleep(Duration::from_millis(500)).await;
        drop(held.take("key:7"));
    };
    assert_eq!(tokio::join!(any.acquire(), free_one).0.unwrap().key().name(), "key:7");
}

#[tokio::test(start_paused = true)]
async fn many_waiters_of_one_key_time_out_and_shut_down() {
    let (store, limit) = (MemoryLock::new(), |number| Duration::from_micros(1 + 200 * number as u64));
    let (lock, _held) = (other(&store), other(&store).acquire("job").await.unwrap());
    let waiters = (0..MOST).map(|number| lock.key("job").wait(limit(number)));
    let waiters: JoinSet<_> =
        waiters.map(|key| async move { key.acquire().await.unwrap_err().is_contended() }).collect();
    sleep(limit(MOST / 2)).await;
    lock.shutdown().await;
    let timed_out = waiters.join_all().await.into_iter().filter(|is_timeout| *is_timeout).count();
    assert!(timed_out.abs_diff(MOST / 2) < 20, "{timed_out}");
}

/// The leases are renewed meanwhile.
#[tokio::test(start_paused = true)]
async fn one_process_holds_many_members_and_many_read_locks() {
    let (store, count) = (MemoryLock::new(), 30_000);
    let (lock, mut guards) = (other(&store), Vec::new());
    let (pool, page) = (lock.pool("licences"), lock.rw("page"));
    pool.assign(keys(count)).await.unwrap();
    for _ in 0..count {
        guards.extend([pool.acquire().await.unwrap().into_guard(), page.read().await.unwrap()]);
    }
    sleep(Duration::from_secs(15)).await;
    assert!(guards.iter().all(|guard| guard.remaining() > Duration::from_secs(20)));
    let members = pool.inspect_all(keys(count)).await.unwrap();
    assert!(members.iter().all(|(_, state)| state.as_ref().is_some_and(|state| !state.is_free())));
    drop(guards);
    assert_eq!((pool.health().await.unwrap().free, lock.stats()), (count as u64, Default::default()));
}

#[tokio::test(start_paused = true)]
async fn work_is_selected_against_the_loss_of_the_most_keys() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let guards = lock.all(keys(MOST)).acquire().await.unwrap();
    let work = async {
        for guard in &guards {
            guard.extend(Duration::from_secs(20)).await.unwrap();
            yield_now().await;
        }
    };
    tokio::select! {
        biased;
        loss = guards.lost() => panic!("{loss:?}"),
        () = work => {}
    }
}
