//! A body is stored once, so that nested locks do not overflow the stack.

use std::{assert_matches, future::pending, hint::black_box, thread, time::Duration};

use tasklock::{LockError, scope, synchronized, testing::until_quiet};
use tasklock_tests::faulty;
use tokio::{runtime::Builder, task::yield_now};

/// Smaller bodies would hide in the room that a future has for its other states.
const SMALL: usize = 32 << 10;
const LARGE: usize = 64 << 10;

async fn body<const BYTES: usize>() {
    let buffer = [0_u8; BYTES];
    yield_now().await;
    black_box(&buffer);
}

async fn fallible<const BYTES: usize>() -> Result<(), LockError> {
    body::<BYTES>().await;
    Ok(())
}

#[synchronized(key = "job")]
async fn ordinary<const BYTES: usize>() {
    body::<BYTES>().await;
}

#[synchronized(key = "job", detach)]
async fn detached<const BYTES: usize>() {
    body::<BYTES>().await;
}

#[synchronized(key = "job")]
fn forwarding<const BYTES: usize>() -> impl Future<Output = Result<(), LockError>> {
    fallible::<BYTES>()
}

#[synchronized(key = "job", blocking)]
fn blocking<const BYTES: usize>() -> impl Future<Output = Result<(), LockError>> {
    fallible::<BYTES>()
}

fn size_of_result<T>(_: impl FnOnce() -> T) -> usize {
    size_of::<T>()
}

/// Returns each entry point with the size of its future.
fn sizes<const BYTES: usize>() -> Vec<(&'static str, usize)> {
    let (lock, ..) = faulty();
    let (body, fallible) = (body::<BYTES>, fallible::<BYTES>);
    let once = lock.once("job", Duration::from_secs(1));
    let retried = once.clone().retries(1);
    let (all, any, pool) = (lock.all(["a", "b"]), lock.any(["a", "b"]), lock.pool("pool"));
    let (member, reentrant) = (pool.member("a"), lock.reentrant("job", "owner"));
    let mut sizes = Vec::new();
    macro_rules! measure {
        ($($call:expr),+ $(,)?) => { sizes.extend([$((stringify!($call), size_of_result(|| $call))),+]) };
    }
    macro_rules! measure_locks {
        ($($lock:expr),+) => {$(measure!(
            $lock.synchronized(body()),
            $lock.synchronized_with(|_| body()),
            $lock.try_synchronized(body()),
            $lock.try_synchronized_with(|_| body()),
            $lock.synchronized_detached(body()),
            $lock.synchronized_detached_with(move |_| body()),
            $lock.try_synchronized_detached(body()),
            $lock.try_synchronized_detached_with(move |_| body()),
        );)+};
    }
    measure_locks!(lock.key("job"), all, any, pool, member, reentrant);
    measure!(
        lock.synchronized("job", body()),
        lock.synchronized_with("job", |_| body()),
        lock.try_synchronized("job", body()),
        lock.synchronized_detached("job", body()),
        lock.try_synchronized_detached("job", body()),
        scope(lock.clone(), body()),
        once.run(body()),
        once.run_result(fallible()),
        retried.run_result(fallible),
        lock.leader("job").until(body()).run(|_| pending()),
        lock.leader("job").until(pending::<()>()).run(|_| body()),
        lock.shards("job", 1).until(body()).run(|_| pending()),
        lock.shards("job", 1).until(pending::<()>()).run(|_| body()),
        lock.shards("job", 1).until(pending::<()>()).run_result(|_| fallible()),
        ordinary::<BYTES>(),
        detached::<BYTES>(),
        forwarding::<BYTES>(),
        blocking::<BYTES>(),
    );
    #[cfg(feature = "cron")]
    {
        let schedule = || lock.schedule("job", "@daily", "UTC").unwrap();
        measure!(
            schedule().until(body()).run(|_| pending()),
            schedule().run(|_| body()),
            schedule().run_result(|_| fallible()),
        );
    }
    sizes
}

#[tokio::test]
async fn no_entry_point_stores_its_body_twice() {
    let pairs = sizes::<SMALL>().into_iter().zip(sizes::<LARGE>());
    let too_large: Vec<_> = pairs.filter(|((_, small), (_, large))| large - small > LARGE - SMALL).collect();
    assert_eq!(too_large, []);
}

#[test]
fn nested_locks_around_a_large_body_fit_on_the_stack_of_a_worker() {
    let nested = async {
        let (lock, ..) = faulty();
        lock.synchronized("a", lock.synchronized("b", async { lock.synchronized("c", body::<LARGE>()).await })).await
    };
    let run = || Builder::new_current_thread().enable_time().build().unwrap().block_on(nested);
    let outcome = thread::Builder::new().stack_size(2 << 20).spawn(run).unwrap().join();
    assert_matches!(outcome, Ok(Ok(Ok(Ok(())))));
}

#[tokio::test(start_paused = true)]
async fn nothing_happens_before_the_first_poll() {
    let (lock, faults, _) = faulty();
    let _calls = (lock.synchronized::<_>("a", async {}), lock.key("b").synchronized_detached(async {}));
    until_quiet(&lock).await;
    assert_eq!(faults.calls(), []);
}
