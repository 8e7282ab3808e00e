//! An operator pauses or stops a job while two instances call it. The faults hit the operator, or one instance.

use std::{
    cell::RefCell,
    fmt::Debug,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tasklock::{LockError, backend::Applied, locks::PauseOutcome};
use tokio::{
    join,
    time::{Instant, sleep},
};

use super::{Process, Store, Verdict, rule, sweep};

const KEY: &str = "job";
const SECOND: Duration = Duration::from_secs(1);
/// After this time, each late request has arrived.
const SETTLED: Duration = Duration::from_secs(100);

fn tick(number: u32) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_735_689_600) + 60 * number * SECOND
}

async fn known_job(store: &Store) -> Process {
    let process = store.healthy();
    _ = process.lock.once(KEY, tick(0)).run(async {}).await.unwrap();
    process
}

async fn is_paused(store: &Store) -> bool {
    store.healthy().lock.job(KEY).status().await.unwrap().unwrap().pause.is_some()
}

/// `reported` is `None` if the process has died.
fn is_truthful<T: Debug>(reported: &Option<Result<T, LockError>>, has_happened: bool) -> Verdict {
    let holds = match reported {
        Some(Ok(_)) => has_happened,
        Some(Err(LockError::Backend(error))) => error.applied() == Applied::Unknown || !has_happened,
        Some(Err(_)) => false,
        None => true,
    };
    rule(holds, &format!("the call reports {reported:?}, and it is {has_happened} that the change has happened"))
}

/// Calls the job until it is done or paused, and notes when each run begins.
async fn call(process: &Process, takes: Duration, starts: &RefCell<Vec<Instant>>) {
    let job = || async {
        starts.borrow_mut().push(Instant::now());
        sleep(takes).await;
    };
    while process.lock.once(KEY, tick(1)).run(job()).await.is_err() {
        sleep(5 * SECOND).await;
    }
}

/// At most the named run begins after the pause.
fn obeys(outcome: &PauseOutcome, returned: Instant, starts: &[Instant]) -> Verdict {
    let later = starts.iter().filter(|start| **start > returned).count();
    rule(later <= usize::from(outcome.running.is_some()), &format!("{later} runs begin after {outcome:?}"))
}

#[test]
fn the_operator_pauses() {
    sweep(async |store, faulty| {
        known_job(store).await;
        let reported = faulty.network.live(faulty.lock.job(KEY).pause("why")).await;
        sleep(SETTLED).await;
        is_truthful(&reported, is_paused(store).await)
    });
}

#[test]
fn the_operator_stops() {
    sweep(async |store, faulty| {
        let (first, second) = (known_job(store).await, store.healthy());
        let starts = RefCell::default();
        let stop = async {
            sleep(SECOND).await;
            let reported = faulty.network.live(faulty.lock.job(KEY).stop("why")).await;
            sleep(SETTLED).await;
            let is_held = !store.healthy().lock.inspect(KEY).await.unwrap().is_free();
            (reported, is_held)
        };
        let takes = 4 * SETTLED;
        let ((), (), (reported, is_held)) = join!(call(&first, takes, &starts), call(&second, takes, &starts), stop);
        is_truthful(&reported, is_paused(store).await)?;
        rule(starts.borrow().len() == 1, "the run is restarted")?;
        rule(!is_held || !matches!(reported, Some(Ok(_))), "the run goes on")
    });
}

/// A late copy of a request must neither end the next pause, nor restore the first one.
#[test]
fn the_operator_unpauses() {
    sweep(async |store, faulty| {
        let job = known_job(store).await.lock.job(KEY);
        job.pause("first").await.unwrap();
        let reported = faulty.network.live(faulty.lock.job(KEY).unpause()).await;
        if matches!(reported, Some(Ok(true))) {
            rule(!is_paused(store).await, "the job stays paused")?;
            job.pause("second").await.unwrap();
            sleep(SETTLED).await;
            return rule(is_paused(store).await, "the next pause has ended, too");
        }
        sleep(SETTLED).await;
        is_truthful(&reported, !is_paused(store).await)?;
        rule(!matches!(reported, Some(Ok(false))), "the pause was not found")
    });
}

/// The pause comes before the call, during its first round trips, or in a fault.
#[test]
fn an_instance_obeys() {
    for pauses_after in [0, 7, 15, 2_000].map(Duration::from_millis) {
        sweep(async |store, faulty| {
            let operator = known_job(store).await;
            let starts = RefCell::default();
            let pause = async {
                sleep(pauses_after).await;
                (operator.lock.job(KEY).pause("").await.unwrap(), Instant::now())
            };
            let (_, (outcome, returned)) = join!(faulty.network.live(call(&faulty, 3 * SECOND, &starts)), pause);
            obeys(&outcome, returned, &starts.borrow())?;
            rule(is_paused(store).await, "the run has ended the pause")
        });
    }
}
