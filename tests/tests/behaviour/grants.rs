//! Grants that come late, and provisional grants, which are confirmed before their task starts.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use tasklock::{
    Locker, MemoryLock,
    backend::{
        AcquireReply, AsyncLock, Busy, Capabilities, Claim, Grant, ReleaseReply, RenewReply, Request, StepResult,
        Validity, WaitReply,
    },
    inspect::LockState,
    keys::Key,
    testing::{Fault, Op, until_quiet},
};
use tasklock_tests::{Script, Seen, faulty_with};
use tokio::{
    task::coop,
    time::{advance, timeout},
};

/// A grant that arrives after its lease has expired is discarded, and the locker tries again.
#[tokio::test(start_paused = true)]
async fn an_expired_grant_is_discarded() {
    let (lock, faults, store) = faulty_with(|b| b.ttl(Duration::from_secs(2)));
    faults.next(Op::TryAcquire, Fault::DelayReply(Duration::from_secs(3)));
    let guard = lock.acquire("job").await.unwrap();
    assert!(
        guard.is_held() && guard.remaining() > Duration::from_millis(1_900),
        "{:?} {:?}",
        guard.remaining(),
        faults.calls()
    );
    assert_eq!(faults.count(Op::TryAcquire), 2);
    drop(guard);
    until_quiet(&lock).await;
    assert!(store.is_empty());
}

/// The ttl counts from before the request is sent, not from the reply.
#[tokio::test(start_paused = true)]
async fn the_deadline_counts_from_the_request() {
    let (lock, faults, _) = faulty_with(|b| b.ttl(Duration::from_secs(10)));
    faults.next(Op::TryAcquire, Fault::DelayReply(Duration::from_secs(4)));
    let guard = lock.acquire("job").await.unwrap();
    assert!(guard.remaining() <= Duration::from_secs(6) && guard.remaining() > Duration::from_millis(5_800));
}

/// A provisional grant lasts for one second. The task starts with the whole ttl, after one renewal.
#[tokio::test(start_paused = true)]
async fn a_provisional_grant_is_confirmed_before_the_task_starts() {
    for ttl in [5, 30, 100, 3_600, 86_400].map(Duration::from_secs) {
        let (script, seen) = (Script::new(|_| AcquireReply::Busy(Busy::default())), Seen::default());
        let lock = Locker::builder(script.clone()).ttl(ttl).add_observer(seen.clone()).build().unwrap();
        let guard = lock.acquire("job").await.unwrap();
        assert!(guard.remaining() > ttl * 98 / 100, "{ttl:?}");
        assert_eq!((script.renewals(), seen.count("renewed")), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_keeps_waiting_if_its_confirmation_fails_or_hangs() {
    let script = Script::new(|_| AcquireReply::Busy(Busy::default()));
    let lock = Locker::new(script.clone()).unwrap();
    script.refuse_renewals(3);
    assert!(lock.acquire("job").await.unwrap().remaining() > Duration::from_secs(29));
    script.hang_renewals_of("tasklock:job");
    let mut waiting = pin!(lock.acquire("job"));
    assert!(timeout(Duration::from_secs(25), &mut waiting).await.is_err(), "the task did not wait");
    script.answer_all_renewals();
    assert!(waiting.await.unwrap().remaining() > Duration::from_secs(29));
}

/// A task that has used up its budget yields before its first attempt. A busy runtime may poll it again much later.
#[tokio::test(start_paused = true)]
async fn the_lease_of_a_delayed_task_begins_with_its_attempt() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    while coop::has_budget_remaining() {
        coop::consume_budget().await;
    }
    let mut acquisition = pin!(lock.acquire("job"));
    assert!(poll_fn(|cx| Poll::Ready(acquisition.as_mut().poll(cx).is_pending())).await);
    advance(Duration::from_secs(60)).await;
    let guard = acquisition.await.unwrap();
    assert!(lock.acquire_if_free("job").await.unwrap().is_none(), "two tasks have the lock");
    assert!(guard.is_held());
}

/// A store that grants every lock by a notification, and does not say when the lease began.
struct Undated;

impl AsyncLock for Undated {
    fn capabilities(&self) -> &Capabilities {
        const { &Capabilities::new("undated").notifies(true) }
    }

    async fn try_acquire(&self, _: &Request) -> StepResult<AcquireReply> {
        Ok(AcquireReply::Busy(Busy::default()))
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        Ok(WaitReply::Granted(Grant::new(None, Validity::Until(request.until(request.first_sent)))))
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        vec![Ok(RenewReply::NotHeld); claims.len()]
    }

    async fn release(&self, _: &Claim) -> StepResult<ReleaseReply> {
        Ok(ReleaseReply::Released)
    }

    async fn inspect(&self, _: &Key) -> StepResult<LockState> {
        Ok(LockState::new(None, None))
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_backend_can_date_a_notified_grant_from_the_first_attempt() {
    let lock = Locker::new(Undated).unwrap();
    let guard = lock.key("job").wait(Duration::from_secs(1)).acquire().await.unwrap();
    assert!(guard.remaining() > Duration::from_secs(29));
}
