//! Jobs and leaders whose processes are killed, and jobs that an operator pauses.

use std::{
    assert_matches,
    collections::HashSet,
    future::pending,
    time::{Duration, UNIX_EPOCH},
};

use rustix::process::Signal;
use tasklock::{LockError, Renew, locks::Once};
use tokio::{join, sync::Notify};

use super::{LONG_TTL, SHORT_TTL, suites::Has};
use crate::{
    Scene, eventually,
    processes::{Journal, Store, Worker},
    servers::Server,
    soon,
};

/// The run of a killed process is repeated. All other ticks run once.
pub async fn every_tick_is_done(server: &dyn Server) {
    run_ticks(server, "once", (2, 1)).await;
}

/// The run of a killed process is not repeated. All other ticks run once.
pub async fn no_tick_begins_twice_with_at_most_once(server: &dyn Server) {
    run_ticks(server, "at_most_once", (1, 0)).await;
}

/// Three processes run the same ticks, each in another order, as if their clocks differed. In each round, a fourth process is killed
/// during its run. `after_a_kill` says how often its tick must begin, and how often it must end.
///
/// No process follows a clock, and the store remembers all these ticks. So a busy machine cannot change the result.
async fn run_ticks(server: &dyn Server, how: &str, after_a_kill: (u32, u32)) {
    const ROUNDS: u64 = 3;
    const TICKS: u64 = 9;
    let scene = Scene::on(server);
    let journal = Journal::at(scene.folder.file("journal"));
    let order = |end: &str, ticks: &[u64]| {
        let ticks: Vec<String> = ticks.iter().map(u64::to_string).collect();
        format!("{how} report {} {end} {}", journal.path().display(), ticks.join(" "))
    };
    let mut others = [scene.worker(LONG_TTL).await, scene.worker(LONG_TTL).await, scene.worker(LONG_TTL).await];
    let first = UNIX_EPOCH.elapsed().unwrap().as_secs() - ROUNDS * TICKS;
    for round in 0..ROUNDS {
        let mut ticks: Vec<u64> = (0..TICKS).map(|tick| first + round * TICKS + tick).collect();
        let (hung, mut victim) = (ticks[4], scene.worker("4s").await);
        victim.order(&order("hang", &[hung])).await;
        eventually("the victim runs the job", async || journal.inside() == Some(victim.pid())).await;
        for other in &mut others {
            other.order(&order("finish", &ticks)).await;
            ticks.rotate_left(4);
        }
        victim.kill().await;
        for other in &mut others {
            assert_eq!(other.answer().await, "done");
        }
        let runs = journal.ticks();
        for tick in ticks {
            let expected = if tick == hung { after_a_kill } else { (1, 1) };
            assert_eq!(runs.get(&tick), Some(&expected), "begun and ended runs of {tick}: {runs:?}");
        }
    }
}

/// An operator stops a run that would never end, and its waiter does not take over. After the pause, the tick can be repeated.
pub async fn a_stopped_job_runs_again_only_after_its_pause(server: &dyn Server) {
    let scene = Scene::on(server);
    let [runner, waiter, operator] = [scene.locker().await, scene.locker().await, scene.locker().await];
    let tick = UNIX_EPOCH + Duration::from_secs(1_735_689_600);
    let has_begun = Notify::new();
    // Without notifications, the run learns of the stop at its next renewal.
    let harmful = runner.once("report", tick).renew(Renew::Every(Duration::from_secs(1)));
    let harmful = harmful.run(async {
        has_begun.notify_one();
        pending::<()>().await;
    });
    let stop = async {
        has_begun.notified().await;
        let (waiting, job) = (waiter.once("report", tick), operator.job("report"));
        join!(waiting.run(async {}), job.stop("wrong totals"))
    };
    let (harmful, (waited, stopped)) = soon("the run stops", async { join!(harmful, stop) }).await;
    assert!(stopped.expect("a pause").is_told_to_stop);
    assert_matches!(harmful, Err(LockError::Lost { .. }));
    assert_eq!(waited.expect("a store"), Once::Paused);

    let job = operator.job("report");
    eventually("the run has failed", async || job.status().await.unwrap().is_some_and(|it| it.is_failing)).await;
    assert_eq!(job.status().await.unwrap().and_then(|status| status.pause).unwrap().note, "wrong totals");
    assert!(job.unpause().await.unwrap());
    assert_eq!(waiter.once("report", tick).run(async {}).await.unwrap(), Once::Ran(()));
    assert_eq!(job.status().await.unwrap().unwrap().runs.len(), 2);
}

/// Three processes elect a leader, which adds to a database. Again and again, the leader is killed, shut down, or paused past its ttl
/// if the store has one. No former leader continues to work, and no update is lost.
pub async fn there_is_one_leader_at_a_time(server: &dyn Server) {
    const TURNS: usize = 12;
    let (scene, store) = (Scene::on(server), Store::open());
    let stops = Has::of(&scene.backend().await).ttl;
    let start = async || {
        let mut worker = scene.worker(SHORT_TTL).await;
        assert_eq!(worker.ask(&format!("lead {} billing", store.address())).await, "candidate");
        worker
    };
    let (mut candidates, mut last_token) = (vec![start().await, start().await, start().await], 0);
    for turn in 0..TURNS {
        let signal = match turn % 3 {
            0 if stops => Signal::STOP,
            1 => Signal::CONT, // has no effect: `finish` shuts the leader down below
            _ => Signal::KILL,
        };
        let (leader, token) = store.signal_reader(signal);
        last_token = token;
        let former = candidates.swap_remove(candidates.iter().position(|it| it.pid() == leader).expect("a candidate"));
        match signal {
            Signal::STOP => {
                let others: Vec<_> = candidates.iter().map(Worker::pid).collect();
                store.next_read(&others, token);
                former.resume();
                candidates.push(former);
                continue;
            }
            Signal::KILL => drop(former),
            _ => former.finish().await,
        }
        candidates.push(start().await);
    }
    let next: Vec<_> = candidates.iter().map(Worker::pid).collect();
    store.next_read(&next, last_token);
    for candidate in candidates {
        candidate.finish().await;
    }
    let (totals, tokens) = (store.totals(), store.tokens());
    assert_eq!(totals.fenced, totals.fenced_writes, "an update was lost: {totals:?}");
    // One request of each former leader may arrive late, because it was sent before the work was cancelled.
    let (mut highest, mut late) = (0, HashSet::new());
    for token in &tokens {
        highest = highest.max(*token);
        assert!(*token == highest || late.insert(*token), "the former leader with token {token} continued to work");
    }
    let refused = store.refused();
    assert!(refused.iter().all(|token| late.insert(*token)), "a former leader continued to work: {refused:?}");
    assert!(tokens.chunk_by(|a, b| a == b).count() > TURNS, "{totals:?}");
}
