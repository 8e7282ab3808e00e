//! Every kind of guard follows the same rules. `memory:` answers at once and would hide a fault, so this store is slow.

use std::{
    assert_matches,
    cell::{Cell, OnceCell},
    ops::Deref,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use tasklock::{
    Fairness, Lease, LockError, Locker, Ticket,
    locks::Guards,
    testing::{Fault, Faults, Faulty, Op, until_quiet},
};
use tasklock_tests::{faulty, faulty_with, local::files, other, poll_once, servers::Folder};
use tokio::{
    task::yield_now,
    time::{Instant, advance, sleep},
};

const MS: fn(u64) -> Duration = Duration::from_millis;
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Exclusive,
    Reader,
    Writer,
    Permit,
    All,
    Any,
    Reentrant,
    Member,
    NamedMember,
    Ticket,
}

const KINDS: [Kind; 10] = [
    Kind::Exclusive,
    Kind::Reader,
    Kind::Writer,
    Kind::Permit,
    Kind::All,
    Kind::Any,
    Kind::Reentrant,
    Kind::Member,
    Kind::NamedMember,
    Kind::Ticket,
];

enum AnyGuard {
    One(Box<dyn Deref<Target = Lease>>),
    Several(Guards),
}

impl AnyGuard {
    fn one(guard: impl Deref<Target = Lease> + 'static) -> Self {
        AnyGuard::One(Box::new(guard))
    }

    fn lost(&self) -> LocalBoxFuture<'_, ()> {
        match self {
            AnyGuard::One(guard) => guard.lost().map(drop).boxed_local(),
            AnyGuard::Several(guards) => guards.lost().map(drop).boxed_local(),
        }
    }
}

impl Kind {
    async fn acquire_if_free(self, lock: &Locker) -> Option<AnyGuard> {
        Some(match self {
            Kind::Exclusive => AnyGuard::one(lock.acquire_if_free("a").await.unwrap()?),
            Kind::Reader => AnyGuard::one(lock.rw("a").read_if_free().await.unwrap()?),
            Kind::Writer => AnyGuard::one(lock.rw("a").write_if_free().await.unwrap()?),
            Kind::Permit => AnyGuard::one(lock.semaphore("a", 1).acquire_if_free().await.unwrap()?),
            Kind::All => AnyGuard::Several(lock.all(["a", "b"]).acquire_if_free().await.unwrap()?),
            Kind::Any => AnyGuard::one(lock.any(["a"]).acquire_if_free().await.unwrap()?),
            Kind::Reentrant => AnyGuard::one(lock.reentrant("a", "owner").acquire_if_free().await.unwrap()?),
            Kind::Member => AnyGuard::one(lock.pool("a").acquire_if_free().await.unwrap()?.into_guard()),
            Kind::NamedMember => {
                AnyGuard::one(lock.pool("a").member("m").acquire_if_free().await.unwrap()?.into_guard())
            }
            Kind::Ticket => {
                let ticket = Ticket::new(HOUR).unwrap();
                lock.acquire_if_free("a").await.unwrap()?.park(&ticket, "").await.unwrap();
                AnyGuard::one(lock.ticket("a", &ticket).resume().await.unwrap())
            }
        })
    }

    fn is_member(self) -> bool {
        matches!(self, Kind::Member | Kind::NamedMember)
    }
}

/// An attempt overtakes an earlier release. Its reply takes the time `reply`.
async fn slow_store(fairness: Fairness, reply: Duration) -> (Locker, Faults) {
    let (lock, faults, _) = faulty_with(|builder| builder.fairness(fairness));
    lock.pool("a").assign(["m"]).await.unwrap();
    faults.always(Op::Release, Fault::DelayRequest(MS(50)));
    faults.always(Op::TryAcquire, Fault::DelayReply(reply));
    (lock, faults)
}

/// With tokio's idiom `let _guard = lock.try_acquire(key).await?`, no code may run without the lock.
#[tokio::test(start_paused = true)]
async fn a_try_of_any_kind_gives_a_guard_or_an_error() {
    let (lock, _) = slow_store(Fairness::Bounded, MS(10)).await;
    let try_each = async || {
        [
            lock.try_acquire("a").await.map(drop),
            lock.key("a").try_acquire().await.map(drop),
            lock.rw("a").try_read().await.map(drop),
            lock.rw("a").try_write().await.map(drop),
            lock.all(["a", "b"]).try_acquire().await.map(drop),
            lock.any(["a"]).try_acquire().await.map(drop),
            lock.reentrant("a", "owner").try_acquire().await.map(drop),
            lock.semaphore("a", 1).try_acquire().await.map(drop),
            lock.pool("a").try_acquire().await.map(drop),
            lock.pool("a").member("m").try_acquire().await.map(drop),
        ]
    };
    let free = try_each().await;
    assert!(free.iter().all(Result::is_ok), "{free:?}");
    let _guards = (lock.acquire("a").await.unwrap(), lock.pool("a").acquire().await.unwrap());
    let held = try_each().await;
    assert!(held.iter().all(|result| matches!(result, Err(LockError::Held { .. }))), "{held:?}");
}

#[tokio::test(start_paused = true)]
async fn a_try_after_a_drop_succeeds_but_a_ticket_stays_parked() {
    let mut wrong = Vec::new();
    for (fairness, reply) in [(Fairness::Bounded, MS(10)), (Fairness::Bounded, MS(90)), (Fairness::Strict, MS(10))] {
        for dropped in KINDS {
            for tried in KINDS.into_iter().filter(|tried| tried.is_member() == dropped.is_member()) {
                let (lock, _) = slow_store(fairness, reply).await;
                drop(dropped.acquire_if_free(&lock).await.unwrap());
                if tried.acquire_if_free(&lock).await.is_none() != (dropped == Kind::Ticket) {
                    wrong.push((dropped, tried, fairness, reply));
                }
            }
        }
    }
    assert_eq!(wrong, []);
}

/// Unlike memory, files acquire several keys in one step.
#[tokio::test(start_paused = true)]
async fn a_try_in_one_step_after_a_drop_succeeds() {
    for dropped in [Kind::Exclusive, Kind::All] {
        let folder = Folder::new();
        let (backend, faults) = Faulty::new(files(folder.path()));
        let lock = Locker::new(backend).unwrap();
        faults.always(Op::Release, Fault::DelayRequest(MS(50)));
        drop(dropped.acquire_if_free(&lock).await.unwrap());
        let before = faults.count(Op::TryAcquireAll);
        assert!(Kind::All.acquire_if_free(&lock).await.is_some(), "{dropped:?}");
        assert_eq!(faults.count(Op::TryAcquireAll) - before, 4, "{dropped:?}: two calls for two keys");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_is_ready_at_the_first_poll_after_a_pause() {
    for kind in KINDS {
        let (lock, _) = slow_store(Fairness::Bounded, MS(10)).await;
        let guard = kind.acquire_if_free(&lock).await.unwrap();
        let mut lost = guard.lost();
        assert!((&mut lost).now_or_never().is_none(), "{kind:?}");
        // The first poll moves the clock, and lets no other task run.
        poll_once(std::pin::pin!(advance(HOUR)));
        assert!(lost.now_or_never().is_some(), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shorter_extension_counts_at_the_first_poll_after_a_pause() {
    let (lock, ..) = faulty();
    let guards = lock.all(["a", "b"]).acquire().await.unwrap();
    // With this many watchers, a lease prunes its list of them.
    let mut watchers: Vec<_> = (0..20).map(|_| guards.lost().boxed_local()).collect();
    assert!(watchers.iter_mut().all(|lost| lost.now_or_never().is_none()));
    guards.get("b").unwrap().extend(MS(2_000)).await.unwrap();
    poll_once(std::pin::pin!(advance(MS(3_000))));
    for lost in watchers {
        assert_eq!(lost.now_or_never().map(|(key, _)| key.name().to_owned()).as_deref(), Some("b"));
    }
}

/// A function with `#[synchronized]` lends its leases to a nested call, whose guard can shorten them.
#[tokio::test(start_paused = true)]
async fn a_body_is_not_resumed_after_a_shorter_extension_and_a_pause() {
    let (lock, ..) = faulty();
    let borrowed = OnceCell::new();
    let polls = Cell::new(0);
    let body = async |leases: Vec<Lease>| {
        tasklock::__private::lend(&leases);
        borrowed.set(lock.acquire("b").await.unwrap()).unwrap();
        loop {
            polls.set(polls.get() + 1);
            yield_now().await;
        }
    };
    let all = lock.all(["a", "b"]);
    let mut call = all.synchronized_with(body).boxed_local();
    while polls.get() < 2 {
        assert!((&mut call).now_or_never().is_none());
        yield_now().await;
    }
    borrowed.get().unwrap().extend(MS(2_000)).await.unwrap();
    poll_once(std::pin::pin!(advance(MS(3_000))));
    let outcome: Option<Result<(), _>> = call.now_or_never();
    assert_matches!(outcome, Some(Err(tasklock::LockError::Lost { .. })));
    assert_eq!(polls.get(), 2);
}

/// The renewer first marks all expired leases, and then notifies their holders one by one. An observer runs between those steps.
#[tokio::test(start_paused = true)]
async fn lost_is_ready_before_the_notification() {
    #[derive(Clone, Default)]
    struct Polling(Arc<std::sync::Mutex<Option<futures_util::future::BoxFuture<'static, ()>>>>);

    impl tasklock::Observer for Polling {
        fn observe(&self, _: &tasklock::Observed<'_>) {
            self.0.lock().unwrap().take_if(|lost| lost.now_or_never().is_some());
        }
    }

    let observer = Polling::default();
    let (lock, ..) = faulty_with(|builder| builder.add_observer(observer.clone()));
    let guard = lock.acquire("a").await.unwrap();
    let lease = guard.lease().clone();
    let mut lost = async move { _ = lease.lost().await }.boxed();
    assert!((&mut lost).now_or_never().is_none());
    *observer.0.lock().unwrap() = Some(lost);
    advance(HOUR).await;
    guard.ended().await;
    assert!(observer.0.lock().unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_try_waits_only_after_a_busy_answer_and_for_no_later_release() {
    let (lock, _) = slow_store(Fairness::Bounded, MS(1)).await;
    let _kept = Kind::Reader.acquire_if_free(&lock).await.unwrap();
    let readers = lock.rw("a");
    tokio::spawn(async move { while readers.read().await.is_ok() {} });
    sleep(MS(100)).await;
    let start = Instant::now();
    assert!(Kind::Reader.acquire_if_free(&lock).await.is_some());
    assert!(start.elapsed() < MS(10));
    assert!(Kind::Writer.acquire_if_free(&lock).await.is_none());
    assert!(start.elapsed() < MS(100));
}

#[tokio::test(start_paused = true)]
async fn a_hanging_release_delays_a_try_for_five_seconds() {
    let (lock, faults, store) = faulty();
    faults.always(Op::Release, Fault::Hang);
    drop(Kind::Permit.acquire_if_free(&lock).await.unwrap());
    let start = Instant::now();
    assert!(Kind::Permit.acquire_if_free(&lock).await.is_none());
    assert_eq!(start.elapsed().as_secs(), 5);

    faults.clear();
    until_quiet(&lock).await;
    let _held = Kind::Permit.acquire_if_free(&other(&store)).await.unwrap();
    let attempts = faults.count(Op::TryAcquire);
    assert!(Kind::Permit.acquire_if_free(&lock).await.is_none());
    assert_eq!(faults.count(Op::TryAcquire), attempts + 1, "an ended release causes no second attempt");
}

#[tokio::test(start_paused = true)]
async fn a_try_that_a_live_guard_excludes_waits_for_no_release() {
    let (lock, faults, _) = faulty();
    let mut readers = Vec::new();
    for _ in 0..8 {
        readers.push(Kind::Reader.acquire_if_free(&lock).await.unwrap());
    }
    faults.always(Op::Release, Fault::Hang);
    readers.pop();
    let start = Instant::now();
    for kind in [Kind::Writer, Kind::Permit, Kind::All, Kind::Any] {
        assert!(kind.acquire_if_free(&lock).await.is_none(), "{kind:?}");
        assert_eq!(start.elapsed(), Duration::ZERO, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_for_a_permit_waits_for_a_release_although_another_permit_is_held() {
    let (lock, faults, _) = faulty();
    let permits = lock.semaphore("job", 2);
    let _kept = permits.acquire().await.unwrap();
    faults.always(Op::Release, Fault::DelayRequest(MS(100)));
    drop(permits.acquire().await.unwrap());
    assert!(permits.acquire_if_free().await.unwrap().is_some());
}
