//! Worlds that last for hours: whole lockers, long leases, waiters that come minutes apart, and a clock that was once
//! ahead.

use std::{sync::Mutex, time::Duration};

use futures_util::future::join_all;
use tasklock_core::{
    Locker, Ttl,
    backend::{AsyncLock, Clock, Intent, LeaseId, Request},
    inspect::Owner,
    keys::Key,
    testing::seeds,
};
use tokio::time::{Instant, sleep};

use super::network::{KEY, SECOND, chance, up_to};
use crate::{RecordLock, RecordOptions, tests::store::Memory};

const WORLDS: u64 = 20;
const MINUTE: Duration = Duration::from_secs(60);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

#[test]
fn no_world_of_hours_breaks_a_guarantee() {
    for seed in seeds(WORLDS) {
        fastrand::seed(seed);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let ended = if chance(0.8) { runtime.block_on(run::<true>()) } else { runtime.block_on(run::<false>()) };
        if let Err(violation) = ended {
            panic!("the world {seed}: {violation}");
        }
    }
}

async fn run<const WATCHES: bool>() -> Result<(), &'static str> {
    let store = Memory::<WATCHES>::new();
    let ttl = 2 * SECOND + up_to(20 * MINUTE);
    wait_in_order(&store, ttl).await?;
    replace_a_dead_holder(&store, ttl).await
}

fn client<const WATCHES: bool>(store: &Memory<WATCHES>) -> RecordLock<Memory<WATCHES>> {
    RecordLock::new(store.clone(), RecordOptions::new())
}

async fn wait_in_order<const WATCHES: bool>(store: &Memory<WATCHES>, ttl: Duration) -> Result<(), &'static str> {
    let locker = || Locker::builder(client(store)).prefix("").ttl(ttl).build().unwrap();
    let holder = locker().acquire(KEY).await.unwrap();
    let served = Mutex::new(Vec::new());
    let mut last = Duration::ZERO;
    let arrivals = [(); 3].map(|()| {
        last += SECOND + up_to(4 * MINUTE);
        last
    });
    let waiters = arrivals.map(async |arrival| {
        sleep(arrival).await;
        let guard = locker().acquire(KEY).await.unwrap();
        served.lock().unwrap().push(arrival);
        guard.release().await.unwrap();
    });
    let release = async {
        sleep(last + SECOND + up_to(4 * MINUTE)).await;
        holder.release().await.unwrap();
    };
    tokio::join!(join_all(waiters), release);
    if served.into_inner().unwrap() == arrivals { Ok(()) } else { Err("a waiter has lost its position") }
}

async fn replace_a_dead_holder<const WATCHES: bool>(
    store: &Memory<WATCHES>,
    ttl: Duration,
) -> Result<(), &'static str> {
    store.table().ahead = [Duration::ZERO, 60 * MINUTE, YEAR][fastrand::usize(..3)];
    let key = Key::new(KEY).unwrap();
    let now = Clock::current().now();
    let died = Instant::now();
    let request = Request::new(key, LeaseId::fresh(), Ttl::For(ttl), Intent::Try, Owner::this_process(), now);
    client(store).try_acquire(&request).await.unwrap();
    store.table().ahead = Duration::ZERO;
    let silence = up_to(2 * ttl);
    sleep(silence).await;
    // This is how the command tries once.
    let once = Locker::builder(client(store)).prefix("").take_over(true).wait(Duration::ZERO).build().unwrap();
    match once.acquire(KEY).await {
        Ok(_) if died.elapsed() < ttl => Err("two holders"),
        Err(_) if silence > ttl + 2 * SECOND => Err("a dead holder keeps the lock"),
        _ => Ok(()),
    }
}
