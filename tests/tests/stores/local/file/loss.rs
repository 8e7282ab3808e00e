//! Lock files that are deleted or replaced, and locks that an operator breaks.

use std::{
    assert_matches,
    collections::HashSet,
    fs,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use tasklock::{
    FencingToken, FileLock, Locker, LossReason, Renew,
    backend::{AcquireReply, AsyncLock as _, Claim, Intent, LeaseId, ReleaseReply, RenewReply, StepResult},
    keys::Key,
    locks::ReleaseOutcome,
};
use tasklock_tests::{
    local::{files, is_free, request, sockets, with_ending},
    processes::Worker,
    servers::Folder,
    soon,
};
use tokio::time::timeout;

fn locker(folder: &Folder) -> Locker {
    let often = Renew::Every(Duration::from_millis(50));
    Locker::builder(files(folder.path())).prefix("").renew(often).build().unwrap()
}

#[tokio::test]
async fn a_deleted_lock_file_is_a_lost_lock() {
    let folder = Folder::new();
    let (lock, other) = (locker(&folder), locker(&folder));
    for replaced in [false, true] {
        let guard = lock.acquire("job").await.unwrap();
        fs::remove_file(folder.file("job.lock")).unwrap();
        let next = if replaced {
            Some(other.acquire_if_free("job").await.unwrap().expect("the new file can be locked"))
        } else {
            None
        };
        assert_eq!(timeout(Duration::from_secs(60), guard.lost()).await, Ok(LossReason::Revoked));
        let lost = guard.fencing_token();
        assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
        if let Some(next) = next {
            assert!(next.fencing_token() > lost, "fencing tokens did not rise after the file was replaced");
            assert!(
                lock.acquire_if_free("job").await.unwrap().is_none(),
                "the release of the former holder ended the next lease"
            );
            next.release().await.unwrap();
        }
    }
}

/// Without a locker that renews the lease, the release reports that the file was replaced.
#[tokio::test]
async fn a_release_reports_that_the_file_was_replaced() {
    let folder = Folder::new();
    let store = files(folder.path());
    let (first, next) = (request("job", Intent::Try), request("job", Intent::Try));
    assert_matches!(store.try_acquire(&first).await, Ok(AcquireReply::Granted(_)));
    fs::rename(folder.path(), folder.path().with_extension("away")).unwrap();
    assert_matches!(
        store.renew(&[Claim::of(&first)]).await[..],
        [Ok(RenewReply::NotHeld)],
        "a lease in a replaced directory was renewed"
    );
    assert!(
        store.try_acquire(&next).await.is_err() && store.ping().await.is_err(),
        "a deleted directory must not be created again"
    );
    fs::rename(folder.path().with_extension("away"), folder.path()).unwrap();
    assert_matches!(store.renew(&[Claim::of(&first)]).await[..], [Ok(RenewReply::Held { .. })], "the lock works again");
    fs::remove_file(folder.file("job.lock")).unwrap();
    assert_matches!(store.try_acquire(&next).await, Ok(AcquireReply::Granted(_)));
    assert_eq!(store.release(&Claim::of(&first)).await.unwrap(), ReleaseReply::NotHeld);
    assert_eq!(store.release(&Claim::of(&next)).await.unwrap(), ReleaseReply::Released);
}

/// The lock file was deleted, and another client has the lock. A repeated request of the former holder is refused.
#[tokio::test]
async fn a_lost_lease_is_not_granted_again() {
    let folder = Folder::new();
    let (here, there) = (files(folder.path()), files(folder.path()));
    let (first, next) = (request("job", Intent::Try), request("job", Intent::Try));
    assert_matches!(here.try_acquire(&first).await, Ok(AcquireReply::Granted(_)));
    fs::remove_file(folder.file("job.lock")).unwrap();
    assert_matches!(there.try_acquire(&next).await, Ok(AcquireReply::Granted(_)));
    assert_matches!(here.try_acquire(&first).await, Ok(AcquireReply::Busy(_)), "two holders");
}

/// No store expires these locks, so the holder's process must release them after the maximum hold.
#[tokio::test]
async fn a_maximum_hold_frees_the_lock_even_if_its_guard_is_kept() {
    const MAX: Duration = Duration::from_millis(100);
    let (folder, other_folder) = (Folder::new(), Folder::new());
    let (file, socket) = (folder.path(), other_folder.path());
    let pairs = [
        (Locker::new(files(file)), Locker::new(files(file))),
        (Locker::new(sockets(socket).await), Locker::new(sockets(socket).await)),
    ];
    for (here, there) in pairs {
        let (here, there) = (here.unwrap(), there.unwrap());
        let guard = here.key("job").max_hold(MAX).acquire().await.unwrap();
        let next = soon("the next holder", there.acquire("job")).await.unwrap();
        assert!(!guard.is_held() && next.fencing_token() > guard.fencing_token());
        assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
        assert!(
            here.acquire_if_free("job").await.unwrap().is_none(),
            "the release of the former holder ended the next lease"
        );
        next.release().await.unwrap();
    }
}

/// When the hung process resumes, its release does not affect the next holder.
#[tokio::test]
async fn the_lock_of_a_hung_process_can_be_broken() {
    let folder = Folder::new();
    let url = format!("socket://{}", folder.path().display());
    let mut hung = Worker::start(&url).await;
    let first = hung.take("job").await;
    hung.stop();
    let lock = Locker::new(sockets(folder.path()).await).unwrap();
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    assert!(lock.break_lock("job").await.unwrap());
    let next = lock.acquire_if_free("job").await.unwrap().expect("a broken lock");
    assert!(next.fencing_token().get() > first);
    hung.resume();
    assert_eq!(hung.ask("drop job").await, "AlreadyLost");
    assert!(next.is_held() && lock.acquire_if_free("job").await.unwrap().is_none());
    assert_eq!(next.release().await.unwrap(), ReleaseOutcome::Released);
    assert!(!lock.break_lock("job").await.unwrap() && !lock.break_lock("never").await.unwrap());
    hung.kill().await;
    drop(lock);
    assert!(is_free(folder.path()), "a break must not leave files");
}

fn key() -> Key {
    Key::new("job").unwrap()
}

fn revoke(store: &FileLock, seen: Option<LeaseId>) -> bool {
    try_revoke(store, seen).expect("an answer")
}

fn try_revoke(store: &FileLock, seen: Option<LeaseId>) -> StepResult<bool> {
    let power = store.extensions().revoke.expect("a power");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(power.revoke(&key(), seen))
}

/// State that the competing threads share.
#[derive(Default)]
struct Turns {
    done: AtomicBool,
    /// The lease ID of the latest grant.
    seen: Mutex<Option<LeaseId>>,
    moments: AtomicU64,
}

/// The grants of one thread.
#[derive(Default)]
struct Had {
    tokens: Vec<FencingToken>,
    /// Start and end of each lease that was not broken.
    kept: Vec<(u64, u64)>,
    revoked: Vec<LeaseId>,
}

impl Turns {
    fn take(&self, folder: &Folder) -> Had {
        let (store, mut had) = (files(folder.path()), Had::default());
        let moment = || self.moments.fetch_add(1, Ordering::SeqCst);
        while !self.done.load(Ordering::Relaxed) {
            let request = request("job", Intent::Try);
            if let Some(Ok(AcquireReply::Granted(grant))) = store.try_acquire_now(&request) {
                let from = moment();
                had.tokens.push(grant.token.unwrap());
                *self.seen.lock().unwrap() = Some(request.lease_id);
                thread::yield_now();
                let to = moment();
                match store.release_now(&Claim::of(&request)).unwrap().unwrap() {
                    ReleaseReply::Released => had.kept.push((from, to)),
                    ReleaseReply::NotHeld => had.revoked.push(request.lease_id),
                }
            }
        }
        had
    }
}

/// Four threads compete for a lock while another thread breaks it: any lease, or only the one that it has seen. No
/// token is granted twice, unbroken leases never overlap, and no lock is left.
#[test]
fn breaking_under_contention() {
    for aimed in [false, true] {
        let (folder, turns) = (Folder::new(), Turns::default());
        let mut broken = Vec::new();
        let all: Vec<Had> = thread::scope(|scope| {
            let workers: Vec<_> = (0..4).map(|_| scope.spawn(|| turns.take(&folder))).collect();
            let store = files(folder.path());
            while broken.len() < 50 {
                let target = if aimed { *turns.seen.lock().unwrap() } else { None };
                if (target.is_some() || !aimed) && revoke(&store, target) {
                    broken.push(target);
                }
            }
            turns.done.store(true, Ordering::Relaxed);
            workers.into_iter().map(|worker| worker.join().unwrap()).collect()
        });
        let tokens: Vec<_> = all.iter().flat_map(|had| &had.tokens).collect();
        assert_eq!(tokens.iter().collect::<HashSet<_>>().len(), tokens.len(), "a fencing token was granted twice");
        let mut kept: Vec<_> = all.iter().flat_map(|had| &had.kept).collect();
        kept.sort();
        assert!(kept.windows(2).all(|two| two[0].1 < two[1].0), "two tasks held the lock at once");
        let revoked: Vec<_> = all.iter().flat_map(|had| &had.revoked).collect();
        assert!((1..=50).contains(&revoked.len()), "{} leases ended by 50 breaks", revoked.len());
        if aimed {
            let broken: HashSet<_> = broken.iter().flatten().collect();
            assert_eq!(broken.len(), 50, "a lease was broken twice");
            assert!(
                revoked.iter().all(|lease_id| broken.contains(lease_id)),
                "a break ended another lease than the given one"
            );
        }
        assert!(is_free(folder.path()));
    }
}

/// Four threads break the same lease at once. Only one of them succeeds, and the next holder keeps the lock. The tokens
/// are ahead of the clock, because the clock would hide a token that is granted twice.
#[test]
fn only_one_of_several_breaks_succeeds() {
    let folder = Folder::new();
    let ahead = format!("tasklock 1\ntoken {}\ncheck c19f479d60722457\n", 1_u64 << 62);
    fs::write(folder.file("job.lock"), ahead).unwrap();
    let turns = Turns::default();
    let all: Vec<Had> = thread::scope(|scope| {
        let workers: Vec<_> = (0..2).map(|_| scope.spawn(|| turns.take(&folder))).collect();
        let breakers: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    let (store, mut broken) = (files(folder.path()), Vec::new());
                    while broken.len() < 50 {
                        let target = *turns.seen.lock().unwrap();
                        if target.is_some() && revoke(&store, target) {
                            broken.extend(target);
                        }
                    }
                    broken
                })
            })
            .collect();
        let broken: Vec<_> = breakers.into_iter().flat_map(|breaker| breaker.join().unwrap()).collect();
        turns.done.store(true, Ordering::Relaxed);
        let had = workers.into_iter().map(|worker| worker.join().unwrap()).collect();
        assert_eq!(broken.iter().collect::<HashSet<_>>().len(), broken.len(), "two threads broke the same lease");
        had
    });
    let tokens: Vec<_> = all.iter().flat_map(|had| &had.tokens).collect();
    assert_eq!(tokens.iter().collect::<HashSet<_>>().len(), tokens.len(), "a fencing token was granted twice");
    assert!(is_free(folder.path()));
}

/// Breaking a lock does not change a file of another program or format, even if that file is locked.
#[test]
fn breaking_a_lock_changes_no_file_of_another_program() {
    let folder = Folder::new();
    let store = files(folder.path());
    for (content, says) in [("#!/bin/sh\n", "is not a lock file"), ("tasklock 2\ntoken 7\n", "has format 2")] {
        fs::write(folder.file("job.lock"), content).unwrap();
        let other_program = fs::File::open(folder.file("job.lock")).unwrap();
        rustix::fs::flock(&other_program, rustix::fs::FlockOperation::LockExclusive).unwrap();
        let error = try_revoke(&store, None).unwrap_err();
        assert!(error.to_string().contains(says) && !error.is_retryable(), "{error}");
        assert_eq!(fs::read_to_string(folder.file("job.lock")).unwrap(), content);
        assert!(with_ending(folder.path(), "gate").is_empty(), "a temporary file is left");
    }
}

/// Breaking a lease that does not hold the lock has no effect on the holder.
#[test]
fn breaking_an_old_lease_does_not_affect_the_holder() {
    let folder = Folder::new();
    let (store, mine) = (files(folder.path()), request("job", Intent::Try));
    assert_matches!(store.try_acquire_now(&mine), Some(Ok(AcquireReply::Granted(_))));
    assert!(!revoke(&store, Some(LeaseId::fresh())));
    assert_matches!(futures_executor::block_on(store.renew(&[Claim::of(&mine)]))[..], [Ok(RenewReply::Held { .. })]);
    assert!(revoke(&store, Some(mine.lease_id)), "the lease of the holder can be broken");
    assert!(!revoke(&store, Some(mine.lease_id)), "the lock has no holder");
    assert_matches!(futures_executor::block_on(store.renew(&[Claim::of(&mine)]))[..], [Ok(RenewReply::NotHeld)]);
}
