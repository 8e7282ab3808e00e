//! Fencing tokens after the clock was set back, and after a crash of the machine.

use std::fs;

use tasklock::Locker;
use tasklock_tests::{local::is_free, servers::Folder};

use super::locker;

/// A token in the year 2255, and its record. To tasklock, the clock has been set back since then.
const FUTURE: u64 = 9_000_000_000_000_000;
const RECORD: &str = "tasklock 1\ntoken 9000000000000000\ncheck a86430743eb60dd7\n";

async fn next_token(lock: &Locker, key: &str) -> u64 {
    let guard = lock.acquire(key).await.unwrap();
    let token = guard.fencing_token().get();
    guard.release().await.unwrap();
    token
}

#[tokio::test]
async fn tokens_rise_after_the_clock_was_set_back() {
    let folder = Folder::new();
    let lock = locker(folder.path());
    fs::write(folder.file("_job.lock"), RECORD).unwrap();
    assert_eq!(next_token(&lock, "job").await, FUTURE + 1);
    assert!(is_free(folder.path()));
    assert_eq!(next_token(&locker(folder.path()), "job").await, FUTURE + 2);
}

#[tokio::test]
async fn a_sweep_keeps_the_token_of_a_removed_file() {
    let folder = Folder::new();
    let lock = locker(folder.path());
    let earlier = lock.acquire("other").await.unwrap();
    fs::write(folder.file("_job.lock"), RECORD).unwrap();
    locker(folder.path());
    assert!(!folder.file("_job.lock").exists());
    // This release has a lower token, which must not lower the floor.
    earlier.release().await.unwrap();
    assert_eq!(fs::read_to_string(folder.file("floor")).unwrap(), RECORD);
    assert_eq!(next_token(&lock, "job").await, FUTURE + 1);
}

#[tokio::test]
async fn half_written_files_leave_the_wall_clock() {
    let folder = Folder::new();
    let lock = locker(folder.path());
    let before = next_token(&lock, "job").await;
    for file in ["floor", "_job.lock"] {
        fs::write(folder.file(file), &RECORD[..20]).unwrap();
    }
    assert!(next_token(&lock, "job").await > before);
    assert!(fs::read_to_string(folder.file("floor")).unwrap().contains("\ncheck "));
}
