//! Handles of scanners and of paused processes. Time is paused, so retries take no time.

use std::{
    assert_matches,
    fs::{self, File},
    os::windows::fs::OpenOptionsExt as _,
    path::Path,
    time::Duration,
};

use tasklock::{
    Ttl,
    backend::{AcquireReply, AsyncLock as _, Intent},
    locks::ReleaseOutcome,
};
use tasklock_tests::{
    local::{files, is_free, request},
    servers::Folder,
};
use tokio::time::{Instant, sleep};

use super::locker;

const SHARE_NOTHING: u32 = 0;
const SHARE_READ: u32 = 1;

/// Reads a file, and lets no other handle write, rename or remove it.
fn scanner(path: &Path) -> File {
    File::options().read(true).share_mode(SHARE_READ).open(path).unwrap()
}

fn writer(path: &Path, share_mode: u32) -> File {
    File::options().write(true).create(true).truncate(false).share_mode(share_mode).open(path).unwrap()
}

async fn soon_after<T>(end: impl FnOnce(), call: impl Future<Output = T>) -> T {
    let end = async {
        sleep(Duration::from_millis(200)).await;
        end();
    };
    tokio::join!(call, end).0
}

#[tokio::test(start_paused = true)]
async fn a_scanner_is_no_holder() {
    let folder = Folder::new();
    let store = files(folder.path());
    fs::write(folder.file("_job.lock"), "").unwrap();
    let scanner = scanner(&folder.file("_job.lock"));
    let request = request("job", Intent::Try);
    assert!(store.inspect(&request.key).await.unwrap().is_free());

    let error = store.try_acquire(&request).await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("_job.lock"), "{error}");
    let reply = soon_after(|| drop(scanner), store.try_acquire(&request)).await;
    assert_matches!(reply, Ok(AcquireReply::Granted(_)));
}

#[tokio::test(start_paused = true)]
async fn a_value_is_set_after_a_scanner_has_read_it() {
    let folder = Folder::new();
    let value = locker(folder.path()).value("job");
    value.set("a longer text", Ttl::Never).await.unwrap();
    let scanner = scanner(&folder.file("_job.value"));
    soon_after(|| drop(scanner), value.set("new", Ttl::Never)).await.unwrap();
    assert_eq!(value.get().await.unwrap().as_deref(), Some("new"));
}

/// Windows denies access to a directory as it does to a file whose deletion is pending.
#[tokio::test(start_paused = true)]
async fn denied_access_is_permanent_only_if_it_lasts() {
    let folder = Folder::new();
    let store = files(folder.path());
    let gate = folder.file("_job.gate");
    fs::create_dir(&gate).unwrap();
    let request = request("job", Intent::Try);

    let error = store.try_acquire(&request).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("os error 5"), "{error}");
    let reply = soon_after(|| fs::remove_dir(&gate).unwrap(), store.try_acquire(&request)).await;
    assert_matches!(reply, Ok(AcquireReply::Granted(_)));
}

/// Under contention, the last try may happen to meet a gate whose deletion is pending.
#[tokio::test(start_paused = true)]
async fn denied_access_after_contention_is_retryable() {
    let folder = Folder::new();
    let store = files(folder.path());
    let gate = folder.file("_job.gate");
    let other = writer(&gate, SHARE_NOTHING);
    let deny = || {
        drop(other);
        fs::remove_file(&gate).unwrap();
        fs::create_dir(&gate).unwrap();
    };
    let error = soon_after(deny, store.try_acquire(&request("job", Intent::Try))).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_paused_process_delays_no_release_and_no_other_key() {
    let folder = Folder::new();
    let lock = locker(folder.path());
    let guard = lock.acquire("job").await.unwrap();
    let paused = [writer(&folder.file("_job.gate"), SHARE_NOTHING), writer(&folder.file("floor"), SHARE_READ)];

    let start = Instant::now();
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released);
    let other = lock.acquire("other").await.unwrap();
    other.set_value("half done", Ttl::Never).await.unwrap();
    assert_eq!(other.release().await.unwrap(), ReleaseOutcome::Released);
    assert_eq!(start.elapsed(), Duration::ZERO);

    drop(paused);
    assert!(!is_free(folder.path()), "both releases have left their files");
    assert!(lock.inspect("job").await.unwrap().is_free());
    drop(files(folder.path()));
    assert!(is_free(folder.path()), "the next process removes them");
}

#[tokio::test(start_paused = true)]
async fn the_file_of_a_holder_can_be_neither_removed_nor_renamed() {
    let folder = Folder::new();
    let lock = locker(folder.path());
    let _guard = lock.acquire("job").await.unwrap();
    fs::remove_file(folder.file("_job.lock")).unwrap_err();
    fs::rename(folder.file("_job.lock"), folder.file("moved")).unwrap_err();
    assert!(locker(folder.path()).acquire_if_free("job").await.unwrap().is_none());
}
