//! The advice of `docs/production.md`, all at once, and `max_hold` for leaders and shards.

use std::time::Duration;

use tasklock::{OnLost, locks::Term};
use tasklock_tests::{faulty, faulty_with, logged};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

const S: fn(u64) -> Duration = Duration::from_secs;

/// Work that needs `cleanup` after its cancellation. Reports when that came, if the lock is still held afterwards.
async fn work(term: Term, cleanup: Duration, ended: mpsc::UnboundedSender<Duration>) {
    term.cancellation_token().cancelled().await;
    let cancelled_after = term.held();
    sleep(cleanup).await;
    if term.is_held() {
        ended.send(cancelled_after).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_has_its_grace_period_before_max_hold() {
    for (grace, cancelled_after) in [(S(5), S(25)), (S(60), S(15))] {
        let (lock, ..) = faulty();
        let (log, _gathering) = logged();
        let (ended, mut ends) = mpsc::unbounded_channel();
        let leader = lock.leader("billing").max_hold(S(30)).grace(grace);
        leader.until(sleep(S(40))).run(|term| work(term, S(4), ended.clone())).await.unwrap();
        assert_eq!(ends.try_recv(), Ok(cancelled_after));
        assert_eq!(log.count("WARN"), 0, "{:?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn on_lost_decides_about_work_that_outlasts_this_grace_period() {
    for (on_lost, lasts) in [(OnLost::Cancel, S(30)), (OnLost::Finish, S(100))] {
        let (lock, ..) = faulty();
        let (alive, mut is_dropped) = mpsc::channel::<()>(1);
        let mut alive = Some(alive);
        let leader = lock.leader("billing").max_hold(S(30)).grace(S(5)).on_lost(on_lost);
        let start = Instant::now();
        let work = |_| {
            let alive = alive.take();
            async move {
                sleep(S(100)).await;
                drop(alive);
            }
        };
        let until = async {
            is_dropped.recv().await;
            assert_eq!(start.elapsed(), lasts);
        };
        leader.until(until).run(work).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn shards_have_their_grace_period_before_max_hold() {
    let (lock, ..) = faulty();
    let (log, _gathering) = logged();
    let (ended, ends) = mpsc::unbounded_channel();
    let shards = lock.shards("outbox", 3).max_hold(S(30)).grace(S(5));
    shards.until(sleep(S(100))).run(|shard| work(Term::clone(&shard), S(4), ended.clone())).await.unwrap();
    assert_eq!(ends.len(), 3 * 4, "three whole terms, and the one that the stop has ended");
    assert_eq!(log.count("WARN"), 0, "{:?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn leaders_and_shards_do_not_inherit_max_hold() {
    let (lock, ..) = faulty_with(|builder| builder.max_hold(S(30)));
    let (ended, ends) = mpsc::unbounded_channel();
    let leader = lock.leader("billing").grace(S(5)).until(sleep(S(600)));
    leader.run(|term| work(term, S(4), ended.clone())).await.unwrap();
    let shards = lock.shards("outbox", 3).grace(S(5)).until(sleep(S(600)));
    shards.run(|shard| work(Term::clone(&shard), S(4), ended.clone())).await.unwrap();
    assert_eq!(ends.len(), 1 + 3, "each has one term");
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn handlers_a_leader_shards_and_a_schedule_follow_the_checklist_together() {
    use std::{
        sync::atomic::{AtomicU32, Ordering::SeqCst},
        time::UNIX_EPOCH,
    };

    use tasklock::{LockError, LossReason, scope, synchronized};
    use tasklock_tests::is_lost;

    #[synchronized("account:{id}", wait = S(20), max_hold = S(30), detach)]
    async fn handle(id: u8, takes: Duration) -> Result<(), LockError> {
        sleep(takes).await;
        Ok(())
    }

    #[synchronized("account:{from}", wait = S(20), max_hold = S(30), detach)]
    async fn transfer(from: u8, to: u8) -> Result<(), LockError> {
        sleep(S(1)).await;
        handle(to, S(1)).await
    }

    let (lock, ..) = faulty_with(|builder| builder.prefix("billing").ttl(S(45)).redact_keys());
    let (log, _gathering) = logged();
    let stop = || sleep(S(630));
    let (ended, mut ends) = mpsc::unbounded_channel();
    let ticks = AtomicU32::new(0);

    let requests = scope(lock.clone(), async {
        let hung = handle(1, Duration::MAX).await;
        assert!(is_lost(&hung, LossReason::MaxHold), "{hung:?}");
        let start = Instant::now();
        let (there, back) = tokio::join!(transfer(1, 2), transfer(2, 1));
        assert!(there.is_ok() != back.is_ok() && start.elapsed() < S(10), "{there:?}, {back:?}");
    });
    let leader = lock.leader("leader").grace(S(5)).until(stop()).run(|term| work(term, S(4), ended.clone()));
    let shards = lock.shards("outbox", 4).grace(S(5)).until(stop());
    let shards = shards.run(|shard| work(Term::clone(&shard), S(4), ended.clone()));
    let schedule = lock.schedule("report", "* * * * *", "UTC").unwrap().max_hold(S(30)).starting_at(UNIX_EPOCH + S(1));
    let schedule = schedule.until(stop()).run(|_| async { _ = ticks.fetch_add(1, SeqCst) });
    let ((), leader, shards, schedule) = tokio::join!(requests, leader, shards, schedule);
    leader.and(shards).and(schedule).unwrap();

    assert_eq!(ends.len(), 1 + 4, "the leader and each shard have had one term");
    assert!(std::iter::from_fn(|| ends.try_recv().ok()).all(|term| term > S(600)));
    assert_eq!(ticks.load(SeqCst), 10);
    assert_eq!([log.count("deadlock:"), log.count("lock lost")], [1, 1], "{:?}", log.lines());
    assert_eq!(lock.shutdown().await.lost, 0);
}
