//! Waiters in other processes are notified at once, even if the holder hangs or dies.

use std::{
    assert_matches, fs,
    pin::pin,
    time::{Duration, Instant},
};

use tasklock::{
    Locker, LossReason, SocketLock,
    backend::{AcquireReply, AsyncLock as _, Claim, Intent, ReleaseReply, WaitReply},
    testing::poll_times,
};
use tasklock_tests::{
    local::{files, request, sockets, with_ending},
    processes::Worker,
    servers::{Folder, PATIENCE},
    soon,
};
use tokio::{task::JoinSet, time::timeout};

const KEY: &str = "tasklock:job";

async fn holder(folder: &Folder) -> Worker {
    let mut holder = Worker::start(&format!("socket://{}", folder.path().display())).await;
    holder.take("job").await;
    holder
}

/// Starts waits without a timer: only a notification ends them.
async fn waits(store: &SocketLock, count: usize) -> JoinSet<()> {
    let mut waits = JoinSet::new();
    for _ in 0..count {
        let (store, request) = (store.clone(), request(KEY, Intent::Wait));
        assert_matches!(store.try_acquire(&request).await, Ok(AcquireReply::Busy(_)));
        waits.spawn(async move {
            assert_matches!(store.wait(&request).await, Ok(WaitReply::Retry));
        });
    }
    waits
}

async fn all(mut waits: JoinSet<()>) {
    let joined = async {
        while let Some(notified) = waits.join_next().await {
            notified.unwrap();
        }
    };
    timeout(PATIENCE, joined).await.expect("all waiters are notified");
}

async fn descriptors(worker: &mut Worker) -> u64 {
    worker.number("descriptors", "").await
}

async fn until_attended(worker: &mut Worker, waiters: u64, before: u64) {
    let start = Instant::now();
    while descriptors(worker).await != before + waiters {
        assert!(start.elapsed() < PATIENCE, "{waiters} waiters attended to");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_release_notifies_hundreds_of_waiters() {
    let folder = Folder::new();
    let store = sockets(folder.path()).await;
    let mut holder = holder(&folder).await;
    let before = descriptors(&mut holder).await;
    let waits = waits(&store, 300).await;
    until_attended(&mut holder, 300, before).await;
    assert_eq!(holder.ask("drop job").await, "Released");
    all(waits).await;
    until_attended(&mut holder, 0, before).await;
}

#[tokio::test]
async fn the_death_of_a_holder_notifies_hundreds_of_waiters() {
    let folder = Folder::new();
    let store = sockets(folder.path()).await;
    let mut holder = holder(&folder).await;
    let before = descriptors(&mut holder).await;
    let waits = waits(&store, 300).await;
    until_attended(&mut holder, 300, before).await;
    holder.kill().await;
    all(waits).await;
    let request = request(KEY, Intent::Try);
    assert_matches!(
        store.try_acquire(&request).await,
        Ok(AcquireReply::Granted(_)),
        "the waiter was notified, but the lock is not free"
    );
}

/// The stopped holder accepts no connections. The waiters stay in the kernel's queue, and are notified of its death.
#[tokio::test]
async fn the_death_of_a_hung_holder_notifies_hundreds_of_waiters() {
    let folder = Folder::new();
    let store = sockets(folder.path()).await;
    let holder = holder(&folder).await;
    holder.stop();
    let mut waits = waits(&store, 300).await;
    let early = timeout(Duration::from_millis(100), waits.join_next()).await;
    assert!(early.is_err(), "a waiter was notified too early");
    holder.kill().await;
    all(waits).await;
}

#[tokio::test]
async fn cancelled_waits_leave_nothing_at_the_holder() {
    let folder = Folder::new();
    let store = sockets(folder.path()).await;
    let mut holder = holder(&folder).await;
    let before = descriptors(&mut holder).await;
    let mut waits = waits(&store, 100).await;
    until_attended(&mut holder, 100, before).await;
    waits.shutdown().await;
    until_attended(&mut holder, 0, before).await;
}

/// A waiter is notified of the lease that it waits for, and not of another lease of the same process.
#[tokio::test]
async fn a_waiter_is_notified_only_of_the_lease_it_waits_for() {
    let folder = Folder::new();
    let (here, there) = (sockets(folder.path()).await, sockets(folder.path()).await);
    let (first, second, waiter) = (request("a", Intent::Try), request("b", Intent::Try), request("a", Intent::Wait));
    assert_matches!(here.try_acquire(&first).await, Ok(AcquireReply::Granted(_)));
    assert_matches!(here.try_acquire(&second).await, Ok(AcquireReply::Granted(_)));
    assert_matches!(there.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));
    let mut wait = pin!(there.wait(&waiter));
    assert!(poll_times(wait.as_mut(), 5).await.is_none());
    assert_eq!(here.release(&Claim::of(&second)).await.unwrap(), ReleaseReply::Released);
    assert!(poll_times(wait.as_mut(), 5).await.is_none(), "the waiter was notified of the release of another lock");
    assert_eq!(here.release(&Claim::of(&first)).await.unwrap(), ReleaseReply::Released);
    assert_matches!(timeout(PATIENCE, wait).await, Ok(Ok(WaitReply::Retry)));
}

/// Between the attempt and the wait, a holder that notifies nobody acquires the lock. The wait still ends soon.
#[tokio::test]
async fn a_wait_for_a_holder_without_notifications_ends() {
    let folder = Folder::new();
    let (here, there, silent) = (sockets(folder.path()).await, sockets(folder.path()).await, files(folder.path()));
    let (first, second, waiter) = (request("a", Intent::Try), request("a", Intent::Try), request("a", Intent::Wait));
    assert_matches!(here.try_acquire(&first).await, Ok(AcquireReply::Granted(_)));
    assert_matches!(there.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));
    assert_eq!(here.release(&Claim::of(&first)).await.unwrap(), ReleaseReply::Released);
    assert_matches!(silent.try_acquire(&second).await, Ok(AcquireReply::Granted(_)));
    assert_matches!(timeout(PATIENCE, there.wait(&waiter)).await, Ok(Ok(WaitReply::Retry)));
}

/// The record shows a lease that has ended, and another program has locked the file without a record.
#[tokio::test]
async fn a_wait_for_an_ended_lease_ends() {
    let folder = Folder::new();
    let (here, there) = (sockets(folder.path()).await, sockets(folder.path()).await);
    let (ended, waiter) = (request("a", Intent::Try), request("a", Intent::Wait));
    assert_matches!(here.try_acquire(&ended).await, Ok(AcquireReply::Granted(_)));
    let record = fs::read(folder.file("a.lock")).unwrap();
    assert_eq!(here.release(&Claim::of(&ended)).await.unwrap(), ReleaseReply::Released);
    fs::write(folder.file("a.lock"), record).unwrap();
    let other_program = fs::File::open(folder.file("a.lock")).unwrap();
    rustix::fs::flock(&other_program, rustix::fs::FlockOperation::LockExclusive).unwrap();
    assert_matches!(there.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));
    assert_matches!(timeout(PATIENCE, there.wait(&waiter)).await, Ok(Ok(WaitReply::Retry)));
}

/// Without the holder's socket, the waiter polls the lock itself.
#[tokio::test]
async fn a_waiter_gets_the_lock_even_if_the_socket_is_removed() {
    let folder = Folder::new();
    let url = format!("socket://{}", folder.path().display());
    let mut holder = holder(&folder).await;
    for socket in with_ending(folder.path(), "sock") {
        fs::remove_file(socket).unwrap();
    }
    let lock = tasklock::connect(&url).await.unwrap();
    let waiting = tokio::spawn(async move { lock.acquire("job").await.map(drop) });
    assert_eq!(holder.ask("drop job").await, "Released");
    timeout(PATIENCE, waiting).await.expect("in time").unwrap().unwrap();
}

/// A process that starts removes the sockets of killed processes, but not of stopped ones.
#[tokio::test]
async fn sockets_of_killed_processes_are_removed() {
    let folder = Folder::new();
    let (dead, mut hung) = (holder(&folder).await, sockets_holder(&folder).await);
    assert_eq!(with_ending(folder.path(), "sock").len(), 2);
    dead.kill().await;
    hung.stop();
    let store = sockets(folder.path()).await;
    assert_eq!(
        with_ending(folder.path(), "sock").len(),
        2,
        "one socket of the stopped process, and one of this process"
    );
    hung.resume();
    hung.take("other").await;
    let waiter = request("tasklock:other", Intent::Wait);
    assert_matches!(store.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));
    let mut wait = pin!(store.wait(&waiter));
    assert!(poll_times(wait.as_mut(), 5).await.is_none());
    assert_eq!(hung.ask("drop other").await, "Released");
    assert_matches!(timeout(PATIENCE, wait).await, Ok(Ok(WaitReply::Retry)));
}

async fn sockets_holder(folder: &Folder) -> Worker {
    Worker::start(&format!("socket://{}", folder.path().display())).await
}

/// The next renewal would be due after hours.
#[tokio::test]
async fn the_holder_of_a_broken_lock_is_notified() {
    let folder = Folder::new();
    let url = format!("socket://{}?ttl=36000s", folder.path().display());
    let (mut holder, mut reader) = (Worker::start(&url).await, Worker::start(&url).await);
    let here = tasklock::connect(&url).await.unwrap();
    let guard = here.rw("doc").reader().acquire().await.unwrap();
    reader.number("read doc", "taken").await;
    holder.take("job").await;
    // `file:` breaks locks of `socket:`, too.
    let breaker = Locker::new(files(folder.path())).unwrap();
    assert!(breaker.break_lock("job").await.unwrap());
    assert_eq!(holder.ask("lost job").await, "lost Revoked");
    assert!(breaker.break_lock("doc").await.unwrap());
    assert_eq!(soon("the loss of a shared lock", guard.lost()).await, LossReason::Revoked);
    assert_eq!(reader.ask("lost doc").await, "lost Revoked");
}
