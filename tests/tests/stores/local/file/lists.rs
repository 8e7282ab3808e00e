//! What operators see of locks on files.

use std::assert_matches;

use tasklock::{LockError, Locker};
use tasklock_tests::{
    local::{files, is_free},
    servers::Folder,
};

fn locker(folder: &Folder, name: &str) -> Locker {
    Locker::builder(files(folder.path())).owner_name(name).build().unwrap()
}

async fn listed(lock: &Locker, begins_with: &str) -> Vec<String> {
    let page = lock.list(begins_with).next().await.unwrap().unwrap();
    page.iter().map(|(key, _)| key.name().to_owned()).collect()
}

async fn holders(lock: &Locker) -> Vec<String> {
    lock.inspect("doc").await.unwrap().holders().map(|holder| holder.owner.name().to_owned()).collect()
}

#[tokio::test]
async fn keys_whose_file_names_are_cut_are_listed() {
    let folder = Folder::new();
    let (lock, operator) = (locker(&folder, "a holder with a long name"), locker(&folder, "b"));
    let keys = ["A".repeat(41), "x".repeat(511), "x".repeat(512), "锁".repeat(14)];
    let writers = [lock.acquire(&keys[0]).await.unwrap(), lock.acquire(&keys[1]).await.unwrap()];
    writers[0].extend(tasklock::Ttl::Never).await.unwrap();
    let mut readers = Vec::new();
    for (lock, key) in [(&lock, &keys[2]), (&lock, &keys[3]), (&operator, &keys[3])] {
        readers.push(lock.rw(key).reader().acquire().await.unwrap());
    }
    assert_eq!(listed(&operator, "").await, keys);
    assert_eq!(listed(&operator, &keys[2]).await, [keys[2].clone()]);
}

#[tokio::test]
async fn the_readers_that_run_are_shown() {
    let folder = Folder::new();
    let [one, two, three] = ["one", "two", "three"].map(|name| locker(&folder, name));
    let read = async |lock: &Locker| lock.rw("doc").reader().acquire().await.unwrap();
    let (first, second) = (read(&one).await, read(&two).await);
    assert_eq!(holders(&three).await, ["one", "two"]);
    second.release().await.unwrap();
    assert_eq!(holders(&three).await, ["one"]);
    let refused = three.key("doc").wait(tasklock::Wait::Try).acquire().await;
    assert_matches!(&refused, Err(LockError::Held { holder: Some(holder), .. }) if holder.owner.name() == "one");

    // The first reader does not know yet that its lock is broken.
    assert!(three.break_lock("doc").await.unwrap());
    let third = read(&three).await;
    assert_eq!(holders(&two).await, ["three"]);
    drop((first, third));
    for lock in [one, two, three] {
        lock.shutdown().await;
    }
    assert!(is_free(folder.path()));
    let names = tasklock_tests::local::names_in(folder.path());
    assert!(names.iter().all(|name| !name.starts_with("reader-")), "{names:?}");
}
