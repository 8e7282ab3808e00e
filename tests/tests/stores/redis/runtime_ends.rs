//! `main` returns without a shutdown, and its runtime ends.

use std::{
    assert_matches,
    future::{pending, ready},
    sync::mpsc,
    thread,
    time::Duration,
};

use tasklock::{LockError, blocking};
use tasklock_tests::servers::{Fate, PATIENCE, Proxy, RedisServer, Remote, Side};
use tokio::{
    runtime::{Builder, Runtime},
    sync::oneshot,
};

fn with_workers(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_all().build().unwrap()
}

#[test]
fn the_last_guard_or_locker_waits_for_its_release() {
    let server = RedisServer::start();
    let network = Runtime::new().unwrap();
    let delay = |_: &[u8]| ready(Fate::Delay(Duration::from_millis(50)));
    let proxy = network.block_on(Proxy::deciding(server.port(), Side::Client, delay));
    let observer = blocking::connect(server.url_at(server.port())).unwrap();
    let url = server.url_at(proxy.port());
    for workers in [1, 2] {
        with_workers(workers).block_on(async {
            let lock = tasklock::connect(&url).await.unwrap();
            let _guard = lock.acquire("guard").await.unwrap();
        });
        assert!(observer.inspect("guard").unwrap().is_free(), "{workers} workers");

        with_workers(workers).block_on(async {
            let lock = tasklock::connect(&url).await.unwrap();
            let (interrupt, ctrl_c) = oneshot::channel();
            let body = async {
                interrupt.send(()).unwrap();
                pending::<()>().await;
            };
            tokio::select! {
                ended = lock.synchronized("body", body) => panic!("{ended:?}"),
                _ = ctrl_c => {}
            }
        });
        assert!(observer.inspect("body").unwrap().is_free(), "{workers} workers");
    }
}

/// The runtime drops the body, and then waits for its blocking work.
#[test]
fn a_single_worker_does_not_release_the_lock_of_blocking_work() {
    let server = RedisServer::start();
    let url = server.url_at(server.port());
    let (begin, has_begun) = mpsc::channel();
    let (end, ends) = mpsc::channel::<()>();
    let runtime = with_workers(1);
    runtime.block_on(async {
        let lock = tasklock::connect(&url).await.unwrap();
        let work = move || {
            begin.send(()).unwrap();
            _ = ends.recv();
        };
        let body = async { tokio::task::spawn_blocking(work).await };
        tokio::spawn(async move { lock.synchronized_detached("job", body).await });
    });
    has_begun.recv_timeout(PATIENCE).unwrap();
    let main = thread::spawn(move || drop(runtime));
    // A release would follow the `lock_delay`.
    thread::sleep(Duration::from_millis(1_500));
    assert!(!blocking::connect(&url).unwrap().inspect("job").unwrap().is_free());
    drop(end);
    main.join().unwrap();
}

/// So a leaked guard is not renewed for ever, and the next runtime can install its own default locker.
#[test]
fn the_thread_of_a_single_worker_ends_with_its_runtime() {
    let server = RedisServer::start();
    let connect = async {
        let lock = tasklock::connect(&server.url_at(server.port())).await.unwrap();
        (lock.acquire("job").await.unwrap(), lock)
    };
    let (guard, lock) = with_workers(1).block_on(connect);
    assert!(!guard.is_held());
    let later = with_workers(1).block_on(lock.acquire("other"));
    assert_matches!(later, Err(LockError::ShutDown));
}
