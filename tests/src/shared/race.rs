//! The race of `doctor --stress` on sound stores.

use futures_util::future::join_all;
use tasklock::race::{Race, Report, Score};

use crate::{
    Scene, eventually,
    servers::{Durable, Server},
};

/// Every kind of lock that the store has is granted, and none of them twice.
pub async fn the_race_finds_no_violation(server: &dyn Server) {
    assert_no_violation(&start(&Scene::on(server)).await.finish().await);
}

/// A store that keeps its data is only unavailable for a while.
pub async fn a_restart_during_the_race_is_an_outage(server: &dyn Durable) {
    let race = start(&Scene::on(server)).await;
    server.kill();
    eventually("the race sees the outage", async || race.report().longest_outage.is_some()).await;
    server.restart().await;
    eventually("the store serves all clients again", async || race.report().gaps.is_empty()).await;
    assert_no_violation(&race.finish().await);
}

/// Returns when each contest has had a winner.
async fn start(scene: &Scene<'_>) -> Race {
    let race = Race::start_stress(join_all([(); 3].map(|()| scene.locker())).await).expect("three clients");
    let has_winner = |score: &Score| {
        let permanent = score.last_error.as_ref().filter(|error| !error.is_retryable());
        assert!(permanent.is_none(), "{score:?}");
        score.won > 0
    };
    eventually("each contest has a winner", async || race.report().scores.iter().all(has_winner)).await;
    race
}

fn assert_no_violation(report: &Report) {
    assert!(report.violations.is_empty(), "{report:#?}");
}
