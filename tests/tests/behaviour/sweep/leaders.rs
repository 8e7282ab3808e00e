//! Two candidates each lead for one term.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use tokio::{join, sync::Notify, time::sleep};

use super::{Process, rule, sweep};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn each_candidate_leads_in_its_turn() {
    for starts in [[0, 1], [1, 0]] {
        sweep(async |store, faulty| {
            let (healthy, terms, overlaps) = (store.healthy(), AtomicU32::new(0), AtomicU32::new(0));
            let campaign = async |process: &Process, start: u32| {
                sleep(start * SECOND).await;
                let (leader, has_led) = (process.lock.leader("job"), Notify::new());
                let work = async |_| {
                    let own = terms.fetch_add(1, Relaxed) + 1;
                    // Long enough for a renewal.
                    for _ in 0..12 {
                        sleep(SECOND).await;
                        overlaps.fetch_add(u32::from(terms.load(Relaxed) != own), Relaxed);
                    }
                    has_led.notify_one();
                };
                let ended = process.network.live(leader.until(has_led.notified()).run(work)).await;
                let has_worked = process.events.count("waiting job") + process.events.count("acquired job") > 0;
                rule(!has_worked || !matches!(ended, Some(Err(_))), &format!("a candidate ends with {ended:?}"))
            };
            let ended = join!(campaign(&faulty, starts[0]), campaign(&healthy, starts[1]));
            ended.0.and(ended.1)?;
            rule(overlaps.load(Relaxed) == 0, "two processes lead at a time")
        });
    }
}
