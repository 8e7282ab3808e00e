//! The backend on a store in memory, with paused time.

mod behaviour;
mod simulation;
mod store;
mod writer;

use tasklock_core::testing::conformance;

use self::store::Memory;
use crate::{RecordLock, RecordOptions, testing};

#[tokio::test(start_paused = true)]
async fn the_store_of_these_tests_is_a_valid_adapter() {
    let store = Memory::<true>::new();
    testing::run_all(async || store.clone()).await;
}

#[tokio::test(start_paused = true)]
async fn conforms_with_a_watch() {
    let store = Memory::<true>::new();
    conformance::run_all(async || RecordLock::new(store.clone(), RecordOptions::new())).await;
}

#[tokio::test(start_paused = true)]
async fn conforms_with_polls() {
    let store = Memory::<false>::new();
    conformance::run_all(async || RecordLock::new(store.clone(), RecordOptions::new())).await;
}

#[tokio::test(start_paused = true)]
async fn conforms_without_the_queue() {
    let store = Memory::<true>::new();
    conformance::run_all(async || RecordLock::new(store.clone(), RecordOptions::new().queue(false))).await;
}

#[tokio::test(start_paused = true)]
async fn conforms_without_the_time_of_the_store() {
    let store = Memory::<false>::new();
    store.table().has_time = false;
    conformance::run_all(async || RecordLock::new(store.clone(), RecordOptions::new())).await;
}
