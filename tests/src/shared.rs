//! The scenarios that any store can run, as far as its capabilities allow. A scenario panics if the store fails.
//!
//! | set | content | `cargo xtask test` | `cargo xtask stress` |
//! |---|---|---|---|
//! | short | what a backend or its server decides, and a short pass through jobs, shards and the CLI | every store | no store |
//! | long | the core's logic on a real store, and series of faults | memory and Redis | every store |
//! | load | a traffic spike; the table of load; a quarantine | no store | every store; the table on five; the quarantine on three |

#![allow(clippy::missing_panics_doc)]

#[cfg(target_os = "linux")]
pub mod addresses;
#[cfg(target_os = "linux")]
pub mod command;
pub mod faults;
pub mod holding;
#[cfg(target_os = "linux")]
pub mod jobs;
pub mod keeping;
pub mod late;
#[cfg(target_os = "linux")]
pub mod network;
pub mod offline;
#[cfg(target_os = "linux")]
pub mod permissions;
#[cfg(target_os = "linux")]
pub mod processes;
pub mod progress;
#[cfg(target_os = "linux")]
pub mod quarantine;
pub mod race;
#[cfg(target_os = "linux")]
pub mod shards;
pub mod steady_load;
pub mod suites;
#[cfg(target_os = "linux")]
pub mod tickets;

use std::time::Duration;

/// No test waits for so long, so a lease with this ttl does not expire.
const LONG: Duration = Duration::from_secs(600);
/// The same for a worker.
const LONG_TTL: &str = "10min";
/// The ttl of a worker whose lease is to expire. A busy machine can still grant and renew such a lease.
#[cfg(target_os = "linux")]
const SHORT_TTL: &str = "2s";

/// Defines a module with all shared scenarios for a [`Server`](crate::servers::Server).
///
/// | argument | meaning |
/// |---|---|
/// | `server` | `own` starts a server for each test; `shared` is for servers that start slowly |
/// | `column` | the store's column in `docs/stores.md` |
/// | `processes` to `jobs` | the fields of [`Has`](crate::shared::suites::Has); a test compares them with the backend's capabilities |
/// | `remote`, `durable` | whether the type implements [`Remote`](crate::servers::Remote) and [`Durable`](crate::servers::Durable) |
/// | `long: true` (optional) | `cargo xtask test` runs the long scenarios, too |
/// | `steady_load: true` (optional) | `cargo xtask stress load` runs [the table of load](crate::shared::steady_load) |
#[macro_export]
macro_rules! shared_tests {
    ($type:ty {
        server: $server:ident, column: $column:literal,
        processes: $processes:tt, ttl: $ttl:tt, permanent: $permanent:tt, queue: $queue:tt, readers: $readers:tt, jobs: $jobs:tt,
        remote: $remote:tt, durable: $durable:tt $(, long: $long:tt)? $(, steady_load: $steady_load:tt)? $(,)?
    }) => {
        mod shared {
            #[allow(unused_imports)]
            use super::*;

            #[tokio::test]
            async fn the_capabilities_are_documented_and_tested() {
                let has = $crate::shared::suites::Has {
                    processes: $processes, ttl: $ttl, permanent: $permanent, queue: $queue, readers: $readers, jobs: $jobs,
                };
                let server = $crate::shared_tests!(@$server $type);
                $crate::shared::suites::the_capabilities_are_documented_and_tested(server, $column, has).await;
            }

            $crate::shared_tests! { @if [] $server $type: suites::the_suite_passes }
            $crate::shared_tests! { @if [$permanent] $server $type: holding::a_lock_without_expiry_has_none_at_once }
            $crate::shared_tests! { @if [$processes] $server $type:
                processes::the_next_waiter_gets_the_lock_of_a_killed_holder
                processes::processes_take_turns
                processes::copies_of_a_process_exclude_each_other
            }
            $crate::shared_tests! { @if [$processes $queue] $server $type:
                processes::a_killed_first_waiter_causes_no_long_delay
                processes::a_stopped_first_waiter_causes_no_long_delay
            }
            $crate::shared_tests! { @if [$remote $ttl] $server $type: faults::lost_replies_leave_no_lease_behind }
            $crate::shared_tests! { @if [$remote] $server $type:
                offline::a_service_starts_while_its_store_is_down
                holding::a_blocking_body_delays_no_other_key
            }
            // A restart would disturb other tests on their server.
            $crate::shared_tests! { @if [$durable $queue] own $type: faults::a_restart_keeps_leases_and_tokens }

            #[cfg(feature = "cli")]
            $crate::shared_tests! { @if [$processes] $server $type:
                command::quickstart_shows_all_steps
                command::run_excludes_other_commands
                command::run_try_replaces_a_crashed_command
                command::leader_passes_to_the_standby
                command::doctor_finds_that_locks_work
                command::sweep_leaves_a_held_lock
                command::break_obeys_a_token_or_refuses_it
                tickets::a_ticket_passes_through_shell_steps_or_is_refused
            }
            $crate::shared_tests! { @if [$processes $jobs] $server $type: jobs::a_stopped_job_runs_again_only_after_its_pause }
            #[cfg(feature = "cli")]
            $crate::shared_tests! { @if [$processes $jobs] $server $type: command::schedule_runs_each_tick_once }
            #[cfg(feature = "cli")]
            $crate::shared_tests! { @if [$processes $readers] $server $type: shards::two_processes_share_the_shards }

            $($crate::shared_tests! { @long [$long] $server $type: $processes $ttl $queue $readers $jobs $remote })?

            #[cfg(feature = "stress")]
            mod long {
                use super::*;
                $crate::shared_tests! { @if [$processes $readers] $server $type:
                    shards::a_restart_loop_disturbs_no_shard
                    shards::work_that_ends_stays_on_its_process
                }
                $crate::shared_tests! { @if [$processes $ttl] $server $type:
                    processes::a_new_process_gets_an_expired_lock_with_one_try
                }
                $crate::shared_tests! { @if [$processes] $server $type: race::the_race_finds_no_violation }
                $crate::shared_tests! { @if [$remote $ttl] $server $type: late::no_late_request_harms_a_holder }
                $crate::shared_tests! { @if [$remote] $server $type: faults::a_wait_that_ends_during_an_outage_is_no_timeout }
                $crate::shared_tests! { @routed [$remote] $server $type: network::failed_calls_leave_no_memory_behind }
                $crate::shared_tests! { @routed [$remote] $server $type: addresses::an_unresponsive_address_of_a_name_is_skipped }
                $crate::shared_tests! { @if [$durable] own $type: race::a_restart_during_the_race_is_an_outage }
                $crate::shared_tests! { @long [true] $server $type: $processes $ttl $queue $readers $jobs $remote }
            }

            #[cfg(feature = "stress")]
            mod load {
                #[allow(unused_imports)]
                use super::*;
                $crate::shared_tests! { @if [$processes $ttl] own $type: keeping::a_peak_costs_no_held_lock }
                $($crate::shared_tests! { @if [$steady_load] own $type: steady_load::a_busy_key_harms_no_other_lock })?
            }
        }
    };
    (@long [true] $server:ident $type:ty: $processes:tt $ttl:tt $queue:tt $readers:tt $jobs:tt $remote:tt) => {
        $crate::shared_tests! { @if [] $server $type:
            holding::a_dropped_guard_is_released_while_its_task_blocks
            holding::one_wait_of_a_deadlock_fails
        }
        $crate::shared_tests! { @if [$ttl] $server $type:
            holding::a_blocked_worker_starves_no_renewal
            holding::a_body_may_block_at_once
            holding::a_task_may_block_after_a_loss
            holding::a_woken_task_may_block_its_worker
        }
        $crate::shared_tests! { @if [$readers] $server $type: holding::tokens_of_readers_lie_between_those_of_writers }
        $crate::shared_tests! { @if [$queue] $server $type:
            holding::a_task_that_has_waited_may_block
            holding::a_slow_call_after_the_wait_loses_no_lock
            holding::slow_confirmations_starve_no_waiter
        }
        $crate::shared_tests! { @if [$queue $readers] $server $type: holding::a_reader_inside_a_reader_does_not_wait }
        // Memory runs the suites, the table of progress and the dropped acquisitions on paused time instead.
        $crate::shared_tests! { @if [$processes] $server $type:
            suites::the_suite_passes_with_late_requests_and_replies
            suites::the_suite_passes_with_repeated_requests
            progress::every_waiter_starts_when_its_way_is_free
            faults::dropped_acquisitions_leave_nothing
            faults::failed_withdrawals_leave_nothing
            jobs::there_is_one_leader_at_a_time
        }
        $crate::shared_tests! { @if [$processes $readers] $server $type:
            shards::shards_spread_over_the_living_processes
            command::a_killed_command_frees_its_permit
        }
        // The stores with a ttl and values are those with tickets.
        $crate::shared_tests! { @if [$processes $ttl $jobs] $server $type:
            tickets::a_frozen_resumer_revives_no_released_ticket
            tickets::a_delayed_renewal_revives_no_released_ticket
            tickets::twenty_processes_resume_one_ticket
            tickets::heartbeats_of_many_clients_cause_no_loss
        }
        $crate::shared_tests! { @if [$processes $ttl] $server $type: processes::a_fenced_database_loses_no_update }
        $crate::shared_tests! { @if [$processes $queue] $server $type:
            processes::a_killed_holder_and_first_waiter_cause_no_long_delay
        }
        $crate::shared_tests! { @if [$processes $queue $readers] $server $type:
            processes::dead_readers_do_not_block_a_writer
        }
        $crate::shared_tests! { @if [$processes $jobs] $server $type:
            jobs::every_tick_is_done
            jobs::no_tick_begins_twice_with_at_most_once
        }
        $crate::shared_tests! { @if [$remote $ttl] $server $type: keeping::a_holder_outlasts_a_bad_network }
    };
    (@routed [true] $server:ident $type:ty: $module:ident::$test:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
        async fn $test() {
            let server = $crate::shared_tests!(@$server $type);
            $crate::shared::$module::$test($crate::shared::network::Route::to(server)).await;
        }
    };
    (@routed [false] $($test:tt)+) => {};
    (@if [$(true)*] $server:ident $type:ty: $($module:ident::$test:ident)+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
        async fn $test() {
            $crate::shared::$module::$test($crate::shared_tests!(@$server $type)).await;
        }
    )+};
    (@if [$(true)* false $($rest:tt)*] $($tests:tt)+) => {};
    (@own $type:ty) => { &<$type as $crate::servers::Server>::start().await };
    (@shared $type:ty) => { <$type as $crate::servers::Server>::shared().await };
}
