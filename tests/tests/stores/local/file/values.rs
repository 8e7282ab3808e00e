//! Values in files: concurrent changes, killed writers, and removal of expired values.

use std::{fs, time::Duration};

use tasklock::{Locker, Ttl, When};
use tasklock_tests::{
    eventually,
    local::{files, names_in, sockets, with_ending},
    processes::Worker,
    servers::Folder,
};

fn urls(folder: &Folder) -> [String; 2] {
    ["file", "socket"].map(|scheme| format!("{scheme}://{}", folder.path().display()))
}

async fn count(lock: &Locker) -> u64 {
    lock.value("count").get().await.unwrap().map_or(0, |value| value.parse().unwrap())
}

#[tokio::test]
async fn concurrent_changes_lose_no_update() {
    let folder = Folder::new();
    let mut workers = Vec::new();
    for url in urls(&folder).iter().cycle().take(4) {
        workers.push(Worker::start(url).await);
    }
    for worker in &mut workers {
        worker.order("count count 200").await;
    }
    for worker in &mut workers {
        assert_eq!(worker.answer().await, "counted");
    }
    assert_eq!(count(&Locker::new(files(folder.path())).unwrap()).await, 800);
}

#[tokio::test]
async fn a_killed_writer_leaves_a_readable_value() {
    let folder = Folder::new();
    let lock = Locker::new(files(folder.path())).unwrap();
    for url in urls(&folder).iter().cycle().take(12) {
        let before = count(&lock).await;
        let mut victim = Worker::start(url).await;
        victim.order("count count 1000000").await;
        eventually("the victim writes", async || count(&lock).await > before + 10).await;
        victim.kill().await;
        let left = count(&lock).await;
        assert!(left > before + 10, "{left} after {before}");
        let value = lock.value("count");
        let changed = value.set_if(When::Equal(left.to_string()), (left + 1).to_string(), Ttl::Never).await;
        assert!(changed.unwrap(), "a dead process must not block changes of the value");
    }
    drop(lock);
    eventually("only the value is left", async || {
        drop(sockets(folder.path()).await);
        names_in(folder.path()) == ["tasklock:count.value"]
    })
    .await;
}

/// The key was never locked.
#[tokio::test]
async fn a_value_outlives_every_process() {
    let folder = Folder::new();
    let value = |locker: &Locker| locker.value("import 7");
    for text in ["two\nlines", &"\n".repeat(4096)] {
        let lock = Locker::new(sockets(folder.path()).await).unwrap();
        value(&lock).set(text, Ttl::Never).await.unwrap();
        drop(lock);
        eventually("only the value is left", async || names_in(folder.path()) == ["tasklock:import%207.value"]).await;
        let lock = Locker::new(sockets(folder.path()).await).unwrap();
        assert_eq!(value(&lock).get().await.unwrap().as_deref(), Some(text));
    }
}

#[tokio::test]
async fn a_process_that_starts_removes_expired_values() {
    let folder = Folder::new();
    let lock = Locker::new(files(folder.path())).unwrap();
    lock.value("endless").set("", Ttl::Never).await.unwrap();
    lock.value("short").set("", Duration::from_millis(50)).await.unwrap();
    eventually("the expired value is removed", async || {
        drop(files(folder.path()));
        with_ending(folder.path(), "value") == [folder.file("tasklock:endless.value")]
    })
    .await;
}

#[tokio::test]
async fn a_process_that_never_ends_removes_expired_values() {
    let folder = Folder::new();
    let lock = Locker::new(files(folder.path())).unwrap();
    let mut number = 0;
    while with_ending(folder.path(), "value").len() == number {
        number += 1;
        assert!(number < 100_000, "expired values pile up");
        lock.value(format!("short {number}")).set("", Duration::from_millis(50)).await.unwrap();
    }
}

#[tokio::test]
async fn a_file_of_another_program_is_no_value() {
    let folder = Folder::new();
    let lock = Locker::builder(files(folder.path())).prefix("").build().unwrap();
    let (file, value) = (folder.file("job.value"), lock.value("job"));
    fs::write(&file, "a text").unwrap();
    let refused = value.set("mine", Ttl::Never).await.unwrap_err();
    assert!(refused.to_string().contains("is not a lock file") && !refused.is_retryable(), "{refused}");
    assert_eq!(fs::read_to_string(&file).unwrap(), "a text");
    // A crash of the machine may leave half a value, or zeros.
    for torn in [&b""[..], b"tasklock 1\nuntil nev", &[0; 5000]] {
        fs::write(&file, torn).unwrap();
        assert_eq!(value.get().await.unwrap(), None, "{torn:?}");
        assert!(value.set_if(When::Absent, "mine", Ttl::Never).await.unwrap());
        assert_eq!(value.get().await.unwrap().as_deref(), Some("mine"));
    }
}
