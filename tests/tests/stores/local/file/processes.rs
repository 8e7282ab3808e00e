//! File locks of processes that are killed, fork, or start other programs.

use std::{
    assert_matches,
    collections::HashSet,
    fs,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use tasklock::{LockError, Locker, backend::AsyncLock as _, keys::Key};
use tasklock_tests::{
    eventually,
    local::{files, is_free},
    processes::{Journal, Stray, Worker, signal},
    servers::Folder,
};
use tokio::time::timeout;

/// The addresses of both backends. They share their locks.
fn urls(folder: &Folder) -> [String; 2] {
    ["file", "socket"].map(|scheme| format!("{scheme}://{}", folder.path().display()))
}

#[tokio::test]
async fn a_killed_holder_frees_the_lock() {
    let folder = Folder::new();
    for url in urls(&folder) {
        let (mut holder, mut waiter) = (Worker::start(&url).await, Worker::start(&url).await);
        let first = holder.take("job").await;
        assert_eq!(waiter.ask("try job").await, format!("busy {}", holder.pid()));
        waiter.order("take job").await;
        holder.kill().await;
        let token = waiter.taken().await;
        assert!(token > first, "{token} after {first}");
        assert_eq!(waiter.ask("drop job").await, "Released");
    }
    let _ = files(folder.path());
    assert!(is_free(folder.path()));
}

/// The record of a killed holder is still in the file, but the lock is free.
#[tokio::test]
async fn inspect_shows_no_killed_holder() {
    let folder = Folder::new();
    let lock = Locker::new(files(folder.path())).unwrap();
    let mut holder = Worker::start(&urls(&folder)[0]).await;
    let (pid, token) = (holder.pid(), holder.take("job").await);
    let state = lock.inspect("job").await.unwrap();
    let seen = state.holder.expect("a holder");
    assert_eq!((seen.owner.pid(), seen.owner.application()), (pid, "worker"));
    assert_eq!(seen.token.map(u64::from), Some(token));
    assert!(seen.remaining.is_some_and(|left| left <= Duration::from_secs(30)) && seen.held.is_some());
    holder.stop();
    assert!(!lock.inspect("job").await.unwrap().is_free(), "a paused process keeps its locks");
    holder.kill().await;
    assert!(lock.inspect("job").await.unwrap().is_free());
}

#[tokio::test]
async fn one_holder_at_a_time_while_processes_are_killed() {
    for scheme in 0..2 {
        let folder = Folder::new();
        let url = &urls(&folder)[scheme];
        let journal = Journal::at(folder.file("journal"));
        let (mut workers, mut killed) = (Vec::new(), HashSet::new());
        for _ in 0..4 {
            workers.push(Worker::start(url).await);
        }
        for worker in &mut workers {
            worker.order(&format!("work hot {} 100", journal.path().display())).await;
        }
        for _ in 0..6 {
            let mut victim = Worker::start(url).await;
            victim.order(&format!("work hot {} 1000000", journal.path().display())).await;
            // The victim has held the lock at least once.
            eventually("the victim has held the lock", async || journal.has_entered(victim.pid())).await;
            killed.insert(victim.pid());
            victim.kill().await;
        }
        for worker in &mut workers {
            assert_eq!(worker.answer().await, "worked");
        }
        assert!(journal.check(&killed) >= 400);
    }
}

#[tokio::test]
async fn programs_started_by_the_holder_do_not_keep_its_locks() {
    let folder = Folder::new();
    for url in urls(&folder) {
        let mut holder = Worker::start(&url).await;
        holder.take("job").await;
        let child = Stray(u32::try_from(holder.number("spawn", "spawned").await).unwrap());
        holder.kill().await;
        let lock = Locker::new(files(folder.path())).unwrap();
        // The child may run before the system has closed the descriptors that it must not inherit. So one try may fail.
        let guard =
            timeout(Duration::from_secs(60), lock.acquire("job")).await.expect("the child must not hold the lock");
        guard.unwrap().release().await.unwrap();
        signal(child.0, Signal::CONT); // the child still exists
    }
}

/// A forked child can neither release its parent's lock nor keep it after the parent's release.
#[tokio::test]
async fn a_forked_child_does_not_release() {
    let folder = Folder::new();
    for url in urls(&folder) {
        let lock = Locker::new(files(folder.path())).unwrap();
        let mut parent = Worker::start(&url).await;
        for what in ["drop", "keep"] {
            parent.take("job").await;
            let child = Stray(u32::try_from(parent.number(&format!("fork job {what}"), "forked").await).unwrap());
            let error = lock.key("job").wait(Duration::ZERO).acquire().await.unwrap_err();
            assert_matches!(&error, LockError::Held { .. }, "a child released the lock of its parent: {error}");
            assert_eq!(error.holder().unwrap().owner.pid(), parent.pid());
            assert_eq!(parent.ask("drop job").await, "Released");
            let guard = lock
                .acquire_if_free("job")
                .await
                .unwrap()
                .expect("a child that has inherited the file must not keep the lock");
            guard.release().await.unwrap();
            signal(child.0, Signal::CONT); // the child still exists
        }
    }
}

/// The child has inherited the open lock file, so it keeps the lock until it ends.
#[tokio::test]
async fn a_forked_child_keeps_the_lock_of_its_dead_parent() {
    let folder = Folder::new();
    let lock = Locker::new(files(folder.path())).unwrap();
    let mut parent = Worker::start(&urls(&folder)[0]).await;
    parent.take("job").await;
    let child = Stray(u32::try_from(parent.number("fork job keep", "forked").await).unwrap());
    parent.kill().await;
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    drop(child);
    let guard =
        timeout(Duration::from_secs(60), lock.acquire("job")).await.expect("a dead child must not keep the lock");
    guard.unwrap().release().await.unwrap();
}

/// A forked child does not use the files that its parent keeps open: the kernel would take its lock for the parent's.
#[tokio::test]
async fn a_forked_child_locks_for_itself() {
    let folder = Folder::new();
    for url in urls(&folder) {
        let mut parent = Worker::start(&url).await;
        parent.take("job").await;
        assert_eq!(parent.ask("drop job").await, "Released");
        let child = Stray(u32::try_from(parent.number("fork job try", "forked").await).unwrap());
        assert_eq!(parent.ask("try job").await, format!("busy {}", parent.pid()));
        // A forked child cannot notify waiters, so its record names no socket.
        let record = fs::read_to_string(folder.file("tasklock:job.lock")).unwrap();
        assert!(record.contains("\nwaker -\n"), "{record}");
        drop(child);
        parent.take("job").await;
        assert_eq!(parent.ask("drop job").await, "Released");
    }
}

/// The parent does not reuse a file after 1 s, so the child has not inherited the file of the new lock.
#[tokio::test]
async fn a_forked_child_does_not_keep_later_locks_of_its_parent() {
    let folder = Folder::new();
    let lock = Locker::new(files(folder.path())).unwrap();
    let mut parent = Worker::start(&urls(&folder)[0]).await;
    parent.take("job").await;
    let opened = Instant::now();
    assert_eq!(parent.ask("drop job").await, "Released");
    let child = Stray(u32::try_from(parent.number("fork other keep", "forked").await).unwrap());
    eventually("the file is older than 1 s", async || opened.elapsed() > Duration::from_secs(1)).await;
    parent.take("job").await;
    parent.kill().await;
    let guard = lock.acquire_if_free("job").await.unwrap().expect("the child must not hold the lock");
    guard.release().await.unwrap();
    signal(child.0, Signal::CONT); // the child still exists
}

#[tokio::test]
async fn files_and_sockets_exclude_each_other() {
    let folder = Folder::new();
    let [file, socket] = urls(&folder);
    let (mut file, mut socket) = (Worker::start(&file).await, Worker::start(&socket).await);
    file.take("job").await;
    assert_eq!(socket.ask("try job").await, format!("busy {}", file.pid()));
    socket.order("take job").await;
    assert_eq!(file.ask("drop job").await, "Released");
    socket.taken().await;
    file.order("take job").await;
    assert_eq!(socket.ask("drop job").await, "Released");
    file.taken().await;
    let state = files(folder.path()).inspect(&Key::new("tasklock:job").unwrap()).await.unwrap();
    assert_eq!(state.holder.expect("a holder").owner.pid(), file.pid());
}

/// Otherwise a test whose workers write to another path would pass without checking anything.
#[test]
#[should_panic = "no process has written"]
fn a_missing_journal_fails_the_check() {
    let _ = Journal::at(Folder::new().file("journal")).check(&HashSet::new());
}
