//! The conformance suite with one client, cancellations on paused time, and the life of a socket.

use tasklock_tests::{
    eventually,
    local::{drop_everywhere_in_a_folder, is_free, sockets, with_ending},
    servers::Folder,
    shared::suites::run_all,
};

use crate::SUITES;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_suite_passes_with_one_client() {
    let _permit = SUITES.acquire().await.unwrap();
    let folder = Folder::new();
    let store = sockets(folder.path()).await;
    run_all(async || store.clone()).await;
    drop(store);
    assert!(is_free(folder.path()));
}

/// Paused time also advances while a socket has data. So timers wake the waiters as often as the holder does.
#[tokio::test(start_paused = true)]
async fn acquisitions_dropped_at_every_await() {
    drop_everywhere_in_a_folder(sockets).await;
}

#[tokio::test]
async fn a_socket_exists_as_long_as_its_lock() {
    let folder = Folder::new();
    let lock = tasklock::connect(format!("socket://{}", folder.path().display())).await.unwrap();
    assert_eq!((lock.capabilities().backend, lock.capabilities().notifies), ("socket", true));
    assert_eq!(with_ending(folder.path(), "sock").len(), 1);
    lock.shutdown().await;
    drop(lock);
    eventually("the socket is removed", async || with_ending(folder.path(), "sock").is_empty()).await;
}

/// A Mac's temporary directory has 49 bytes, and the directory of its sockets at most 65.
#[test]
fn the_folder_of_a_test_is_short_enough_for_a_mac() {
    let folder = Folder::new();
    let name = folder.path().file_name().unwrap();
    assert!(49 + name.len() <= 65, "{name:?}");
}
