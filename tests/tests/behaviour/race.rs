//! The race finds each broken promise of a store, and blames no sound store.

use std::{assert_matches, collections::BTreeSet, time::Duration};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock, Ttl,
    race::{Contest, Race, Report, Verdict, ViolationKind},
    testing::{Fault, Faults, Faulty, Op, seeds},
};
use tasklock_tests::{Random, eventually, other};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const CALLS: [Op; 8] =
    [Op::TryAcquire, Op::TryAcquireAll, Op::Renew, Op::Release, Op::Inspect, Op::Value, Op::Change, Op::ChangePool];

fn clients_of(store: &MemoryLock) -> [Locker; 4] {
    [(); 4].map(|()| other(store))
}

/// Three clients with a short ttl, and their faults.
fn faulty_clients() -> (Vec<Locker>, Vec<Faults>) {
    let store = MemoryLock::new();
    let client = |_| {
        let (backend, faults) = Faulty::new(store.clone());
        (Locker::builder(backend).ttl(3 * SECOND).build().unwrap(), faults)
    };
    (0..3).map(client).unzip()
}

fn fail_all_calls(faults: &[Faults], fault: Fault) {
    for faults in faults {
        CALLS.into_iter().for_each(|op| faults.always(op, fault));
    }
}

async fn after(length: Duration, race: Race) -> Report {
    sleep(length).await;
    race.finish().await
}

fn contests_with(report: &Report, kind: ViolationKind) -> BTreeSet<Contest> {
    report.violations.iter().filter(|violation| violation.kind == kind).map(|violation| violation.contest).collect()
}

#[tokio::test(start_paused = true)]
async fn a_sound_store_passes_and_keeps_no_lock() {
    let store = MemoryLock::new();
    let short = after(SECOND, Race::start(clients_of(&store)).unwrap()).await;
    let long = after(SECOND, Race::start_stress(clients_of(&store)).unwrap()).await;
    assert_eq!((short.scores.len(), long.scores.len()), (2, 10));
    for report in [&short, &long] {
        assert_eq!(report.verdict(), Verdict::NoViolation, "{report:#?}");
        assert!(report.longest_outage.is_none() && report.losses.is_empty(), "{report:#?}");
    }
    assert!(short.scores.iter().all(|score| score.rejected == 3 * score.won), "{short:#?}");
    let observer = other(&store);
    assert!(observer.list("").next().await.unwrap().unwrap_or_default().is_empty());
    assert!(observer.pool("doctor-race-pool").is_empty().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_split_brain_shows_in_every_contest() {
    let clients = [(); 4].map(|()| other(&MemoryLock::new()));
    let race = Race::start_stress(clients).unwrap();
    sleep(Duration::from_millis(200)).await;
    let early = race.report();
    assert_eq!(early.verdict(), Verdict::Unsafe);
    assert_eq!(contests_with(&early, ViolationKind::SecondWriter), [Contest::Value].into());
    assert_eq!(contests_with(&early, ViolationKind::SecondHolder).len(), 9, "{early:#?}");

    let late = after(2 * SECOND, race).await;
    assert!(late.violations.len() == 100 && late.violation_count > 100, "{}", late.violation_count);
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_the_store_forgets_is_a_violation() {
    let store = MemoryLock::new();
    let race = Race::start_stress(clients_of(&store)).unwrap();
    sleep(SECOND).await;
    assert!(other(&store).break_lock("doctor-race-held-7").await.unwrap());
    let report = after(SECOND, race).await;
    assert_eq!(contests_with(&report, ViolationKind::ForgottenLease), [Contest::Held].into(), "{report:#?}");
    assert_matches!(&report.losses[..], [loss] if loss.reason == LossReason::Revoked, "{report:#?}");
}

#[tokio::test(start_paused = true)]
async fn young_locks_are_held_at_any_moment_and_through_an_outage() {
    let store = MemoryLock::new();
    let (clients, faults): (Vec<_>, Vec<_>) = (0..3).map(|_| Faulty::new(store.clone())).unzip();
    let race = Race::start_stress(clients.into_iter().map(|backend| Locker::new(backend).unwrap())).unwrap();
    let observer = other(&store);
    let fresh_leases = async || {
        let keys = (0..16).map(|lane| format!("doctor-race-fresh-{lane}"));
        let states = observer.inspect_all(keys).await.unwrap();
        BTreeSet::from_iter(
            states.iter().filter_map(|(key, state)| Some((key.to_string(), state.holder.as_ref()?.token))),
        )
    };
    sleep(2 * SECOND).await;
    let mut earlier = fresh_leases().await;
    for _ in 0..12 {
        sleep(Duration::from_millis(250)).await;
        let present = fresh_leases().await;
        assert!(!present.is_subset(&earlier), "no lock is younger than 250 ms");
        earlier = present;
    }

    // Only renewals fail, so a holder could release its lock.
    faults.iter().for_each(|faults| faults.always(Op::Renew, Fault::Refuse));
    sleep(SECOND).await;
    let held = fresh_leases().await;
    sleep(2 * SECOND).await;
    assert!(held.len() == 16 && fresh_leases().await == held, "{held:?}");
    assert!(race.finish().await.violations.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_slowest_moment_shows_a_fault_that_is_too_short_for_an_outage() {
    let (clients, faults) = faulty_clients();
    let race = Race::start_stress(clients).unwrap();
    sleep(SECOND).await;
    assert_eq!(race.report().slowest_moment.unwrap().length, Duration::ZERO);
    faults[0].next(Op::Inspect, Fault::DelayReply(SECOND));
    let report = after(2 * SECOND, race).await;
    assert!(report.longest_outage.is_none() && report.slowest_moment.unwrap().length >= SECOND, "{report:#?}");
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_measured_and_is_no_violation() {
    for fault in [Fault::Refuse, Fault::Hang] {
        let (clients, faults) = faulty_clients();
        let race = Race::start_stress(clients).unwrap();
        sleep(SECOND).await;
        fail_all_calls(&faults, fault);
        sleep(5 * SECOND).await;
        let during = race.report();
        assert_eq!(during.verdict(), Verdict::Unchecked, "{during:#?}");
        assert!(during.longest_outage.is_some_and(|outage| !outage.is_over), "{during:#?}");

        faults.iter().for_each(Faults::clear);
        eventually("the store is back", async || race.report().gaps.is_empty()).await;
        let report = race.finish().await;
        assert_eq!(report.verdict(), Verdict::NoViolation, "{report:#?}");
        let outage = report.longest_outage.unwrap();
        assert!(outage.is_over && (4..22).contains(&outage.length.as_secs()), "{fault:?}: {outage:?}");
        assert!(report.losses.iter().any(|loss| loss.contest == Contest::Held), "{report:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_slow_answer_at_the_end_leaves_no_gap() {
    let (clients, faults) = faulty_clients();
    let race = Race::start_stress(clients).unwrap();
    sleep(2 * SECOND).await;
    faults[0].next(Op::Change, Fault::DelayReply(8 * SECOND));
    let report = after(SECOND, race).await;
    assert_eq!(report.verdict(), Verdict::NoViolation, "{report:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_failed_call_leaves_the_short_race_unchecked() {
    let (clients, faults) = faulty_clients();
    faults[1].next(Op::Change, Fault::Refuse);
    let report = after(2 * SECOND, Race::start(clients).unwrap()).await;
    assert_eq!((report.verdict(), report.gaps), (Verdict::Unchecked, vec!["calls to the store failed (value)".into()]));
}

#[tokio::test(start_paused = true)]
async fn a_forbidden_kind_of_lock_is_unchecked_and_no_outage() {
    let (clients, faults) = faulty_clients();
    faults.iter().for_each(|faults| faults.always(Op::Change, Fault::Fatal));
    let report = after(3 * SECOND, Race::start_stress(clients).unwrap()).await;
    assert_eq!(report.gaps, ["calls to the store failed (value)"]);
    assert!(report.longest_outage.is_none(), "{report:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_race_that_has_seen_nothing_is_unchecked() {
    let store = MemoryLock::new();
    let brief = Race::start(clients_of(&store)).unwrap().finish().await;
    assert_eq!(brief.gaps, ["the store answered too few attempts in this time (lock, value)"]);

    let _stale = other(&store).acquire("doctor-race-lock").await.unwrap();
    let blocked = after(SECOND, Race::start(clients_of(&store)).unwrap()).await;
    assert_matches!(&blocked.gaps[..], [gap] if gap.starts_with("no client got the key") && gap.ends_with("(lock)"),
        "{blocked:#?}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_races_do_not_blame_the_store() {
    let store = MemoryLock::new();
    let [first, second] = [(); 2].map(|()| Race::start_stress(clients_of(&store)).unwrap());
    let reports = [after(SECOND, first).await, after(SECOND, second).await];
    assert!(reports.iter().all(|report| report.violations.is_empty()), "{reports:#?}");
}

#[tokio::test(start_paused = true)]
async fn no_lease_of_a_race_lasts_for_ever() {
    let store = MemoryLock::new();
    let clients = [(); 3].map(|()| Locker::builder(store.clone()).ttl(Ttl::Never).build().unwrap());
    let _race = Race::start_stress(clients).unwrap();
    sleep(SECOND).await;
    let state = other(&store).inspect("doctor-race-held-7").await.unwrap();
    assert!(state.holders().next().unwrap().remaining.is_some_and(|left| left <= 30 * SECOND), "{state:?}");
}

#[tokio::test(start_paused = true)]
async fn late_lost_and_repeated_calls_cause_no_false_violation() {
    for seed in seeds(2) {
        let mut random = Random::new(seed);
        let (clients, faults) = faulty_clients();
        let race = Race::start_stress(clients).unwrap();
        for _ in 0..100 {
            let delay = Duration::from_millis(random.next(5_000));
            let late = [Fault::DelayRequest(delay), Fault::DelayReply(delay), Fault::Straggle(delay)];
            let all = [&late[..], &[Fault::Refuse, Fault::LoseReply, Fault::Duplicate, Fault::Hang]].concat();
            let [client, op, fault] = [3, CALLS.len(), all.len()].map(|count| random.next(count as u64) as usize);
            faults[client].next(CALLS[op], all[fault]);
            sleep(Duration::from_millis(100)).await;
        }
        let report = race.finish().await;
        assert!(report.violations.is_empty(), "seed {seed}: {:#?}", report.violations);
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_cannot_compete_are_rejected() {
    let store = MemoryLock::new();
    let [first, second, ..] = clients_of(&store);
    let apart = Locker::builder(store.clone()).prefix("apart").build().unwrap();
    for (third, problem) in [(None, "three clients"), (Some(first.clone()), "clones"), (Some(apart), "prefix")] {
        let error = Race::start([first.clone(), second.clone()].into_iter().chain(third)).unwrap_err();
        assert!(matches!(error, LockError::InvalidOption(_)) && error.to_string().contains(problem), "{error}");
    }
}
