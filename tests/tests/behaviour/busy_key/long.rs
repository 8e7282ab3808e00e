//! The table of a busy key. `--nocapture` prints each row.

use super::{
    loops_with_a_stall, share_of_ten_lockers,
    traffic::{CAPACITY, Kind, Traffic},
};

const SECONDS: u64 = 120;

/// Runs all rows before it fails, so that the output has the whole table.
async fn all_reach(share: f64, rows: impl IntoIterator<Item = Traffic>) {
    let mut too_slow = Vec::new();
    for traffic in rows {
        let locks = if let Kind::Pool(members) = traffic.kind { members as f64 } else { 1.0 };
        if traffic.run(SECONDS).await.rate() < share * locks * CAPACITY {
            too_slow.push(traffic.to_string());
        }
    }
    assert!(too_slow.is_empty(), "below {share} of the capacity: {too_slow:#?}");
}

fn half_too_many_calls(lockers: usize) -> impl Iterator<Item = Traffic> {
    let rows = [(1_000, 0, true), (1_000, 2, true), (1_000, 0, false), (5_000, 0, true), (5_000, 2, false)];
    rows.into_iter().map(move |(timeout, retries, hand_off)| Traffic {
        retries,
        lockers,
        hand_off,
        ..Traffic::at(150, timeout)
    })
}

#[tokio::test(start_paused = true)]
async fn up_to_ten_lockers() {
    all_reach(0.9, [1, 3, 10].into_iter().flat_map(half_too_many_calls)).await;
}

/// The jitter of the polls moves the share of one run by up to 0.08, so this takes a mean. Sets of eight seeds have means of
/// 0.83 to 0.85.
#[tokio::test(start_paused = true)]
async fn ten_lockers_without_a_queue() {
    let mut shares = Vec::new();
    for seed in 1..=8 {
        shares.push(share_of_ten_lockers(Traffic { queues: false, seed, ..Traffic::at(150, 1_000) }).await);
    }
    assert!(shares.iter().sum::<f64>() / 8.0 >= 0.82, "{shares:?}");
}

/// Each locker causes one lock delay before it learns.
#[tokio::test(start_paused = true)]
async fn many_lockers() {
    all_reach(0.8, half_too_many_calls(30)).await;
    all_reach(0.7, half_too_many_calls(60)).await;
}

#[tokio::test(start_paused = true)]
async fn detached_bodies() {
    let rows = [1, 10, 60].into_iter().flat_map(half_too_many_calls);
    all_reach(0.9, rows.map(|traffic| Traffic { kind: Kind::Detached, ..traffic })).await;
}

/// Chance decides how often the key falls back into passing over, so this takes a mean.
#[tokio::test(start_paused = true)]
async fn looping_clients() {
    for kind in [Kind::Exclusive, Kind::Detached] {
        let mut shares = Vec::new();
        for seed in 1..=16 {
            shares.push(loops_with_a_stall(Traffic { kind, seed, ..Traffic::at(0, 1_000) }).await.failed_share());
        }
        let mean = shares.iter().sum::<f64>() / 16.0;
        println!("{kind:?}: a mean of {mean:.3} of the calls fail");
        assert!(mean < 0.25, "{kind:?}: {shares:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn single_permits_and_pools() {
    let rows = [Kind::OnePermit, Kind::Pool(1), Kind::Pool(4)]
        .into_iter()
        .flat_map(|kind| [1, 10].map(|lockers| Traffic { kind, lockers, ..Traffic::at(150, 1_000) }));
    all_reach(0.9, rows).await;
}
