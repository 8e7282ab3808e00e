//! The suite for backends on paused time, without a socket, also with duplicates of requests.

use tasklock::testing::Fault;
use tasklock_tests::{
    servers::dynamodb::Emulator,
    shared::suites::{run_all, run_twice},
};

#[tokio::test(start_paused = true)]
async fn on_paused_time() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    run_all(async || store.clone()).await;
    assert_eq!(emulator.held(), 0, "the suite left a holder");
}

#[tokio::test(start_paused = true)]
async fn with_every_acquisition_sent_twice() {
    let emulator = Emulator::start().await;
    run_twice(Fault::Duplicate, async || emulator.direct()).await;
    assert_eq!(emulator.held(), 0, "the suite left a holder");
}
