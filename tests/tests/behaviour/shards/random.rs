//! Random joins, stops, deaths and outages. The work checks that no shard has two owners.

use std::time::Duration;

use tasklock::{
    MemoryLock,
    testing::{Fault, seeds},
};
use tasklock_tests::Random;
use tokio::{runtime::Builder, time::sleep};

use super::{ALL_CALLS, Board, Instance, S};

const SEEDS: u64 = 4;
/// The limit in `docs/shards.md`: the ttl, the grace period, and three rounds.
const SETTLES: Duration = Duration::from_secs(30 + 3 + 3 * 5);
/// A call without a reply ends after this time.
const PATIENCE: Duration = Duration::from_secs(10);

async fn world(seed: u64) {
    let (mut random, store, board) = (Random(seed), MemoryLock::new(), Board::default());
    let count = [1, 5, 16, 23][seed as usize % 4];
    let start = || board.start(&store, |lock| lock.shards("outbox", count).grace(S(3)));
    let (mut instances, mut gone) = (vec![start()], Vec::new());
    for _ in 0..8 {
        let mut had_outage = false;
        for _ in 0..1 + random.next(3) {
            sleep(Duration::from_millis(random.next(12_000))).await;
            let chosen = random.next(instances.len() as u64) as usize;
            match random.next(7) {
                event @ (0 | 1) if instances.len() > 1 => {
                    let instance = instances.remove(chosen);
                    if event == 0 {
                        instance.die()
                    } else {
                        instance.stop.cancel()
                    }
                    gone.push(instance);
                }
                event @ (2 | 3) => {
                    let affected = if event == 2 { &instances[chosen..=chosen] } else { &instances[..] };
                    let late = Fault::Straggle(S(random.next(8)));
                    let fault = [Fault::Refuse, Fault::Hang, Fault::LoseReply, late][random.next(4) as usize];
                    affected.iter().for_each(|instance| instance.fail(&ALL_CALLS, fault));
                    sleep(S(random.next(60))).await;
                    affected.iter().for_each(|instance| instance.faults.clear());
                    had_outage = true;
                }
                _ => instances.push(start()),
            }
        }
        sleep(SETTLES + if had_outage { PATIENCE } else { Duration::ZERO }).await;
        let (shares, starts): (Vec<_>, _) = (instances.iter().map(Instance::share).collect(), board.starts());
        let (least, most) = (shares.iter().min().unwrap(), shares.iter().max().unwrap());
        assert!(board.running() == count as usize && most - least <= 1, "seed {seed}: {shares:?}");
        sleep(S(70)).await;
        assert_eq!(board.starts(), starts, "seed {seed}: a shard has moved without a reason");
    }
    for instance in instances.into_iter().chain(gone) {
        instance.stop.cancel();
        assert!(instance.task.await.map_or_else(|error| error.is_cancelled(), |ended| ended.is_ok()), "seed {seed}");
    }
}

#[test]
fn all_shards_have_one_owner_and_shares_are_equal_once_things_are_calm() {
    for seed in seeds(SEEDS) {
        Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(world(seed));
    }
}
