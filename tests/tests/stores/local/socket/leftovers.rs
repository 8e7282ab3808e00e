//! The files that the file and socket backends leave in their directory.

use std::{
    assert_matches,
    collections::HashSet,
    fs::{self, File},
    path::Path,
    time::{Duration, SystemTime},
};

use tasklock::{
    Locker, Renew,
    backend::{AcquireReply, AsyncLock, Claim, Intent, ReleaseReply},
};
use tasklock_tests::{
    eventually,
    local::{files, is_free, names_in, request, sockets, with_ending},
    processes::{Journal, Worker},
    servers::Folder,
};

const NOTHING: [&str; 0] = [];

fn url(scheme: &str, folder: &Folder) -> String {
    format!("{scheme}://{}", folder.path().display())
}

async fn lock_many(locker: &Locker, folder: &Path) {
    for number in 0..1000 {
        let key = format!("job:{number}");
        locker.acquire(&key).await.unwrap().release().await.unwrap();
        let _shared = locker.rw(&key).reader().acquire().await.unwrap();
    }
    assert!(is_free(folder));
    assert!(names_in(folder).len() < 10, "files pile up: {:?}", names_in(folder));
}

/// After locks on 1000 keys, and without a call of `shutdown`.
#[tokio::test]
async fn sockets_leave_no_files() {
    let folder = Folder::new();
    let locker = Locker::new(sockets(folder.path()).await).unwrap();
    lock_many(&locker, folder.path()).await;
    drop(locker);
    eventually("no file is left", async || names_in(folder.path()) == NOTHING).await;
}

/// The file `tokens` is left. With it, tokens rise even if the clock is set back before the next process starts.
#[tokio::test]
async fn files_leave_one_file() {
    let folder = Folder::new();
    let locker = Locker::new(files(folder.path())).unwrap();
    lock_many(&locker, folder.path()).await;
    drop(locker);
    eventually("one file is left", async || names_in(folder.path()) == ["tokens"]).await;
}

/// Dropping a locker removes its unused files. Without a locker, the backend itself removes them.
#[tokio::test]
async fn a_backend_without_a_locker_leaves_no_other_files() {
    let folder = Folder::new();
    let (backend, request) = (files(folder.path()), request("job", Intent::Try));
    assert_matches!(backend.try_acquire(&request).await, Ok(AcquireReply::Granted(_)));
    assert_eq!(backend.release(&Claim::of(&request)).await.unwrap(), ReleaseReply::Released);
    drop(backend);
    assert_eq!(names_in(folder.path()), ["tokens"]);
}

/// The default locker is in a `static`: it is never dropped, but its runtime ends.
#[test]
fn a_locker_that_is_never_dropped_leaves_no_other_files() {
    async fn use_and_leak(backend: impl AsyncLock) {
        let locker = Box::leak(Box::new(Locker::new(backend).unwrap()));
        locker.acquire("job").await.unwrap().release().await.unwrap();
        // A broken lock is not released, but its file must be removed, too.
        let often = locker.key("broken").ttl(Duration::from_secs(1)).renew(Renew::Every(Duration::from_millis(50)));
        let guard = often.acquire().await.unwrap();
        assert!(locker.break_lock("broken").await.unwrap());
        guard.lost().await;
    }
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let folder = Folder::new();
    runtime().block_on(async { use_and_leak(sockets(folder.path()).await).await });
    assert_eq!(names_in(folder.path()), NOTHING);
    runtime().block_on(use_and_leak(files(folder.path())));
    assert_eq!(names_in(folder.path()), ["tokens"]);
}

/// Processes of both backends compete for three locks, while others are killed. Each lock has one holder at a time, and
/// its tokens rise. The next process removes the files of the killed ones.
#[tokio::test]
async fn no_lock_files_are_left_after_contention() {
    let (folder, journals) = (Folder::new(), Folder::new());
    let keys = ["a", "b", "c"].map(|key| (key, Journal::at(journals.file(key))));
    let work = |(key, journal): &(&str, Journal), times| format!("work {key} {} {times}", journal.path().display());
    let mut workers = Vec::new();
    for key in &keys {
        for scheme in ["file", "socket"] {
            let mut worker = Worker::start(&url(scheme, &folder)).await;
            worker.order(&work(key, 300)).await;
            workers.push(worker);
        }
    }
    let mut killed = HashSet::new();
    for round in 0..12 {
        let (key, scheme) = (&keys[round % 3], ["file", "socket"][round % 2]);
        let mut victim = Worker::start(&url(scheme, &folder)).await;
        victim.order(&work(key, 1_000_000)).await;
        eventually("the victim has held the lock", async || key.1.has_entered(victim.pid())).await;
        killed.insert(victim.pid());
        victim.kill().await;
    }
    for mut worker in workers {
        assert_eq!(worker.answer().await, "worked");
        worker.finish().await;
    }
    for (_, journal) in &keys {
        assert!(journal.check(&killed) >= 600);
    }
    drop(sockets(folder.path()).await);
    eventually("no file is left", async || names_in(folder.path()) == NOTHING).await;
}

/// The directory may contain files of other programs.
#[tokio::test]
async fn files_of_other_programs_stay() {
    let folder = Folder::new();
    let others = [("notes.lease", "a text"), ("dpkg.lock", ""), ("app.lock", "4711\n"), ("mail", "a text")];
    for (name, content) in others {
        fs::write(folder.file(name), content).unwrap();
    }
    drop(sockets(folder.path()).await);
    for (name, content) in others {
        assert_eq!(fs::read_to_string(folder.file(name)).unwrap(), content, "{name}");
    }
    assert_eq!(with_ending(folder.path(), "lock").len(), 2);
}

/// A process that starts removes unused files, however many others are in use.
#[tokio::test]
async fn files_in_use_do_not_hide_unused_ones() {
    let folder = Folder::new();
    let locker = Locker::new(files(folder.path())).unwrap();
    let _guard = locker.acquire("job").await.unwrap();
    let [lease] = &with_ending(folder.path(), "lock")[..] else { panic!("expected one lock file") };
    for number in 0..2000 {
        // One lock on one file, under many names.
        fs::hard_link(lease, folder.file(&format!("used-{number}.lease"))).unwrap();
        if number % 100 == 0 {
            fs::write(folder.file(&format!("unused-{number}.lease")), "").unwrap();
        }
    }
    drop(files(folder.path()));
    let names = names_in(folder.path());
    assert!(!names.iter().any(|name| name.starts_with("unused")), "{} files are left", names.len());
    assert_eq!(names.iter().filter(|name| name.starts_with("used")).count(), 2000);
}

/// A process that is killed before its socket listens leaves a file with the ending `bind`.
#[tokio::test]
async fn sockets_that_never_listened_are_removed() {
    let folder = Folder::new();
    let [old, new] = ["0", "1"].map(|digit| folder.file(&format!("{}.bind", digit.repeat(32))));
    fs::write(&new, "").unwrap();
    File::create(&old).unwrap().set_modified(SystemTime::now() - Duration::from_secs(61)).unwrap();
    drop(sockets(folder.path()).await);
    assert!(!old.exists());
    assert!(new.exists(), "its process may be about to listen");
}
