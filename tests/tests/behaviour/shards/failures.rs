//! Work that fails: on one machine, for one shard, or everywhere.

use tasklock::{Locker, MemoryLock};
use tasklock_tests::{Seen, logged};
use tokio::time::{Instant, sleep};

use super::{
    MS, S,
    fleet::{Fleet, Instance, Work, shares},
};

const HOUR: u64 = 3600;

async fn start_all(fleet: &Fleet, size: usize, work: Work) -> Vec<Instance> {
    let mut instances = Vec::new();
    for _ in 0..size {
        instances.push(fleet.start_with(work, |shards| shards));
        sleep(MS(1_234)).await;
    }
    instances
}

#[tokio::test(start_paused = true)]
async fn failures_are_logged_and_counted_and_restarts_back_off() {
    let (log, _gathering) = logged();
    let seen = Seen::default();
    let lock = Locker::builder(MemoryLock::new()).add_observer(seen.clone()).build().unwrap();
    let (starts, mut started) = tokio::sync::mpsc::unbounded_channel();
    let begin = Instant::now();
    let work = async move |_| {
        starts.send(begin.elapsed().as_secs()).unwrap();
        if begin.elapsed().as_secs() == 182 {
            sleep(S(60)).await;
        }
        Err::<(), _>("no\nroom")
    };
    lock.shards("outbox", 1).until(sleep(S(255))).run_result(work).await.unwrap();
    let times: Vec<_> = std::iter::from_fn(|| started.try_recv().ok()).collect();
    // A run of one minute ends the streak.
    assert_eq!(times, [0, 2, 6, 14, 30, 62, 122, 182, 244, 248]);
    assert_eq!((seen.count("ShardFailed"), log.count("has failed")), (10, 10));
    assert_eq!(log.count(r"shard 0 has failed; restarting it in 16s: no\nroom"), 1);
}

#[tokio::test(start_paused = true)]
async fn an_error_after_the_cancellation_is_no_failure() {
    let seen = Seen::default();
    let lock = Locker::builder(MemoryLock::new()).add_observer(seen.clone()).build().unwrap();
    let run = lock.shards("outbox", 2).grace(S(5)).until(sleep(S(9))).run_result(async |shard| {
        shard.cancellation_token().cancelled().await;
        Err("cancelled")
    });
    run.await.unwrap();
    assert_eq!((seen.count("ShardEnded"), seen.count("ShardFailed")), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_broken_machine_leaves_its_shards_to_the_others_until_it_is_repaired() {
    for works in [[Work::Fails, Work::Endless], [Work::Endless, Work::Fails]] {
        let (log, _gathering) = logged();
        let fleet = Fleet::new(4, S(30));
        let instances = works.map(|work| fleet.start_with(work, |shards| shards));
        sleep(S(75)).await;
        assert_eq!(fleet.running(), 4, "{works:?}");
        assert!(log.count("keeps failing, so this instance leaves it to the others") > 0);

        // Each trial moves one shard there and back.
        let measure = fleet.measure(sleep(S(HOUR))).await;
        assert!(measure.lowest_uptime() > 0.98 && (2..=16).contains(&measure.all_moves()), "{works:?}: {measure:?}");

        instances.iter().for_each(|instance| instance.set_work(Work::Endless));
        sleep(S(18 * 60)).await;
        assert_eq!(shares(&instances), [2, 2], "{works:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_fails_on_one_machine_moves_and_the_shares_become_equal_again() {
    let fleet = Fleet::new(12, S(30));
    let first = fleet.start_with(Work::FailsFor(0), |shards| shards);
    sleep(S(1)).await;
    let second = fleet.start();
    sleep(S(60)).await;
    assert_eq!(fleet.running(), 12);
    sleep(S(300)).await;
    let measure = fleet.measure(sleep(S(HOUR))).await;
    assert_eq!((shares([&first, &second]), measure.starts), (vec![6, 6], 0));
}

async fn one_shard_fails_everywhere(size: usize, count: u32) {
    let fleet = Fleet::new(count, S(30));
    let instances = start_all(&fleet, size, Work::FailsFor(0)).await;
    sleep(S(600)).await;
    let measure = fleet.measure(sleep(S(HOUR))).await;
    let others_work = measure.uptime[1..].iter().all(|uptime| *uptime > 0.99);
    assert!(others_work && measure.all_moves() <= 12 * size, "{size} instances: {measure:?}");
    let shares = shares(&instances);
    assert!(shares.iter().all(|share| share.abs_diff(count as usize / size) <= 2), "{shares:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_fails_everywhere_seldom_moves_and_disturbs_no_other() {
    one_shard_fails_everywhere(2, 6).await;
}

/// As if the database of the work were down for `minutes`.
async fn all_work_fails(size: usize, count: usize, minutes: usize) {
    let fleet = Fleet::new(count as u32, S(30));
    let instances = start_all(&fleet, size, Work::Ends(S(1))).await;
    sleep(S(120)).await;
    instances.iter().for_each(|instance| instance.set_work(Work::Fails));
    let measure = fleet.measure(sleep(S(60 * minutes as u64))).await;
    assert!(
        measure.all_moves() <= 2 * size && measure.starts <= count * (minutes + 10),
        "{size} instances: {measure:?}"
    );
    assert_eq!(shares(&instances).iter().sum::<usize>(), count);

    instances.iter().for_each(|instance| instance.set_work(Work::Endless));
    sleep(S(61)).await;
    assert_eq!(fleet.running(), count);
    let measure = fleet.measure(sleep(S(600))).await;
    assert!(measure.all_moves() <= size, "{size} instances: {measure:?}");
    assert_eq!(shares(&instances), vec![count / size; size]);
}

#[tokio::test(start_paused = true)]
async fn work_that_fails_everywhere_keeps_its_owners_and_recovers_within_a_minute() {
    all_work_fails(2, 6, 10).await;
}

#[cfg(feature = "stress")]
mod long {
    #[tokio::test(start_paused = true)]
    async fn failing_work_seldom_moves_in_larger_fleets() {
        for size in [1, 2, 3, 4, 6] {
            super::one_shard_fails_everywhere(size, 12).await;
            super::all_work_fails(size, 12, 60).await;
        }
    }
}
