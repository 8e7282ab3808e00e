//! The limit of the keys in one call.

#[cfg(feature = "stress")]
mod long;

use tasklock::{LockError, Locker, MemoryLock};

const MOST: usize = 100_000;

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("key:{number}"))
}

#[tokio::test]
async fn more_keys_are_refused_at_once() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    for error in [lock.all(keys(usize::MAX)).acquire().await.err(), lock.any(keys(MOST + 1)).acquire().await.err()] {
        let Some(LockError::InvalidOption(error)) = error else { panic!("{error:?}") };
        assert!(error.to_string().contains("at most 100000 keys"), "{error}");
    }
}
