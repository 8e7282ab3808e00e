//! Instances with different counts, and with limits.

use tasklock::{
    __private::jobs::Overview,
    testing::{Fault, Op},
};
use tasklock_tests::{logged, other};
use tokio::time::sleep;

use super::{
    MS, S,
    fleet::{ALL_CALLS, Fleet, Instance, Work, shares},
};

/// Two fleets on one store and one key.
fn four_and_eight() -> (Fleet, Fleet) {
    let four = Fleet::new(4, S(30));
    let mut eight = Fleet::new(8, S(30));
    eight.store = four.store.clone();
    (four, eight)
}

async fn entries(fleet: &Fleet) -> usize {
    other(&fleet.store).inspect("outbox:workers").await.unwrap().holders().count()
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_with_another_count_waits_outside_the_list_and_says_why() {
    let (log, _gathering) = logged();
    let (four, eight) = four_and_eight();
    let old = four.start_with(Work::Endless, |shards| shards.grace(S(20)));
    sleep(S(1)).await;
    let new = [eight.start(), eight.start()];
    sleep(S(300)).await;
    assert_eq!((four.starts(), eight.starts(), entries(&four).await), (4, 0, 1));
    assert_eq!(log.count("its count is 8, but process"), 2);

    old.stop.cancel();
    sleep(S(19)).await;
    assert_eq!((four.running(), eight.starts()), (4, 0));
    sleep(S(17)).await;
    assert_eq!(eight.running(), 8);
    sleep(S(60)).await;
    assert_eq!(shares(&new), [4, 4]);
}

/// Notices must leave room for statements, and end with the wait.
#[tokio::test(start_paused = true)]
async fn at_most_32_waiting_instances_are_shown() {
    let (four, eight) = four_and_eight();
    let operator = other(&four.store);
    let waiting = async || Overview::read(operator.key("outbox"), None).await.unwrap().waiting.len();
    let [old] = four.settled().await;
    let new: Vec<_> = (0..34).map(|_| eight.start()).collect();
    sleep(S(11)).await;
    assert_eq!(waiting().await, 32);
    operator.break_lock("outbox:fleet").await.unwrap();
    sleep(S(11)).await;
    new[2..].iter().for_each(Instance::kill);
    sleep(S(21)).await;
    assert_eq!(waiting().await, 2);
    old.stop.cancel();
    sleep(S(16)).await;
    assert_eq!((waiting().await, eight.running()), (0, 8));
}

#[tokio::test(start_paused = true)]
async fn a_new_count_waits_for_the_locks_of_the_old_one() {
    let (log, _gathering) = logged();
    let (four, eight) = four_and_eight();
    let [old] = eight.settled().await;
    let operator = other(&four.store);
    operator.break_lock("outbox:7").await.unwrap();
    let guard = operator.acquire("outbox:7").await.unwrap();
    let _new = four.start();
    sleep(S(1)).await;
    old.stop.cancel();
    sleep(S(300)).await;
    assert_eq!((four.starts(), log.count("until the locks of all 8 shards")), (0, 1));
    drop(guard);
    sleep(S(6)).await;
    assert_eq!(four.running(), 4);
}

/// The newcomer starts at any moment around the end of the leases.
#[tokio::test(start_paused = true)]
async fn a_new_count_never_meets_the_work_of_an_instance_that_is_cut_off() {
    for delay in (0..50).step_by(8) {
        let (four, eight) = four_and_eight();
        let [old] = four.settled().await;
        sleep(MS(500 * delay)).await;
        old.fail(&ALL_CALLS, Fault::Hang);
        sleep(S(delay)).await;
        let _new = eight.start();
        for _ in 0..60 {
            sleep(S(1)).await;
            assert!(four.running() == 0 || eight.running() == 0, "{delay}");
        }
        old.faults.clear();
        sleep(S(120)).await;
        assert_eq!((four.running(), eight.running()), (0, 8), "{delay}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_does_not_let_a_waiting_instance_displace_the_fleet() {
    for (fault, seconds) in [(Fault::Refuse, 60), (Fault::Refuse, 63), (Fault::Hang, 64), (Fault::Hang, 71)] {
        let (four, eight) = four_and_eight();
        let [old] = four.settled().await;
        sleep(S(2)).await;
        let new = eight.start();
        sleep(S(1)).await;
        [&old, &new].into_iter().for_each(|instance| instance.fail(&ALL_CALLS, fault));
        sleep(S(seconds)).await;
        [&old, &new].into_iter().for_each(|instance| instance.faults.clear());
        sleep(S(60)).await;
        assert_eq!((four.running(), eight.starts()), (4, 0), "{fault:?} for {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_counts_wins_if_both_start_together() {
    for (first, second) in [(0, 0), (10, 10), (10, 30), (30, 10)] {
        let (four, eight) = four_and_eight();
        let instances = [four.start(), eight.start()];
        instances[0].fail(&[Op::TryAcquire, Op::Inspect], Fault::DelayRequest(MS(first)));
        instances[1].fail(&[Op::TryAcquire, Op::Inspect], Fault::DelayRequest(MS(second)));
        sleep(S(60)).await;
        assert!([(4, 0), (0, 8)].contains(&(four.starts(), eight.starts())), "{first} ms, {second} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn one_count_yields_if_an_operator_has_broken_the_statements() {
    let (four, eight) = four_and_eight();
    let [old] = four.settled().await;
    sleep(S(1)).await;
    other(&four.store).break_lock("outbox:fleet").await.unwrap();
    let _new = eight.start();
    sleep(S(6)).await;
    assert!(four.running() == 0 || eight.running() == 0, "{} and {}", four.running(), eight.running());
    sleep(S(60)).await;
    assert!([(4, 0), (0, 8)].contains(&(four.running(), eight.running())) && !old.task.is_finished());
}

#[tokio::test(start_paused = true)]
async fn the_others_share_what_max_shards_leaves() {
    let fleet = Fleet::new(16, S(30));
    let small = fleet.start_with(Work::Endless, |shards| shards.max_shards(2));
    sleep(S(300)).await;
    assert_eq!(fleet.starts(), 2);
    let large: [_; 2] = fleet.settled().await;
    assert_eq!((small.share(), shares(&large)), (2, vec![7, 7]));
    large.iter().for_each(|instance| instance.kill());
    sleep(S(300)).await;
    assert_eq!(fleet.running(), 2);
}
