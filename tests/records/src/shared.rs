//! The tests that each store must pass. A test panics if the store fails.

#![allow(clippy::missing_panics_doc)]

pub mod command;
pub mod faults;
pub mod keeping;
pub mod processes;
pub mod suites;

/// Defines all common tests for a [`Server`](crate::Server): `shared_tests!(Etcd);`.
#[macro_export]
macro_rules! shared_tests {
    ($server:ty) => {
        // Tests start in the order of their names, and the longest have the first names.
        $crate::shared_tests! { $server:
            suites::a_backend_passes_the_conformance_suite
            suites::an_adapter_passes_its_suite
            suites::the_features_are_documented
            faults::a_restart_keeps_leases_and_tokens
            faults::lost_replies_leave_no_lease_behind
            keeping::a_holder_outlasts_a_bad_network
            keeping::a_peak_costs_no_held_lock
            processes::the_lock_of_a_killed_holder_passes_on
            processes::the_late_write_of_a_paused_holder_is_rejected
            processes::the_queue_moves_past_a_killed_first_waiter
            command::quickstart_shows_all_steps
            command::run_excludes_other_commands
            command::run_try_replaces_a_crashed_command
            command::schedule_runs_each_tick_once
            command::leader_passes_to_the_standby
            command::doctor_finds_that_locks_work
        }
    };
    ($server:ty: $($module:ident::$test:ident)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $test() {
            $crate::shared::$module::$test::<$server>().await;
        }
    )*};
}
