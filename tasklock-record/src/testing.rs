//! The test suite for adapters. An adapter passes when [`run_all`] returns. Also run
//! `tasklock::testing::conformance::run_all` on the [`RecordLock`](crate::RecordLock).

// The futures of `make` need not be `Send`.
#![allow(clippy::future_not_send)]

mod faults;
mod interrupted;
mod writes;

use std::time::Duration;

use tasklock_core::backend::LeaseId;

use crate::store::RecordStore;

/// The time limit of one case.
const CASE_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs all cases. Each call of `make` must return a new client of one common store. The cases use keys of their own.
///
/// # Panics
///
/// Panics at the first mistake of the adapter or its store, with a message that describes it.
pub async fn run_all<S: RecordStore>(make: impl AsyncFn() -> S) {
    let run = LeaseId::fresh();
    macro_rules! run {
        ($($module:ident::$case:ident)*) => {$(
            let key = format!("{}@{run}", stringify!($case));
            let case = tokio::time::timeout(CASE_TIMEOUT, Box::pin($module::$case(&make, &key))).await;
            assert!(case.is_ok(), "{} is not done after {CASE_TIMEOUT:?}", stringify!($case));
        )*};
    }
    run! {
        writes::only_the_present_version_is_replaced
        writes::one_of_several_writers_wins
        writes::keys_are_distinct_and_listed
        writes::the_largest_record_fits
        writes::deletes_are_conditional
        writes::a_watch_shows_the_last_state
        faults::a_lost_reply_costs_no_lock
        faults::a_withdrawal_defeats_a_late_attempt
        faults::a_late_create_grants_nothing
        faults::a_new_client_replaces_a_dead_holder_at_first_sight
        faults::tokens_rise_after_a_deletion
    }
}
