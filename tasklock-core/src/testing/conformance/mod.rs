//! The test suite that every backend must pass. A backend passes when [`run_all`] returns.
//!
//! Each case is a method of [`Suite`], so that you can run one case alone: `Suite::new(make).tokens_rise().await`. The
//! suite skips features that the backend does not declare in its [`Capabilities`](crate::backend::Capabilities).
//!
//! The suite works with real servers and with paused time, because no case relies on a guessed delay. Some cases retry
//! a call after a transient error, but a run tolerates at most eight such errors. On a busy machine, give the backend
//! generous time limits.

// The futures of `make` need not be `Send`.
#![allow(clippy::future_not_send)]

mod admin;
mod exclusive;
mod handoff;
mod late;
mod lockers;
mod members;
mod modes;
mod pools;
mod retries;
mod several;
mod tickets;
mod transient;
mod waiting;

use std::time::Duration;

use futures_util::{StreamExt as _, stream};

use self::transient::TransientErrors;
use crate::{
    backend::{AcquireReply, AsyncLock, Claim, Intent, ReleaseReply, Request, WaitReply},
    locker::locker::Locker,
    model::{holder::Owner, key::name::Key, lease_id::LeaseId, token::FencingToken},
    policy::options::Ttl,
    runtime::clock::Clock,
    testing::until_quiet,
};

/// The test cases for one backend. They use several clients of one store.
pub struct Suite<F> {
    make: F,
    run: String,
    errors: TransientErrors,
}

/// Runs all cases for a backend. Each call of `make` must return a new client of one common store.
///
/// Up to four cases run at once. Each has its own keys and clients.
///
/// # Panics
///
/// Panics at the first mistake of the backend, with a message that describes it.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{MemoryLock, testing::conformance};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
/// let store = MemoryLock::new();
/// conformance::run_all(async || store.clone()).await;
/// # }
/// ```
pub async fn run_all<B: AsyncLock, F: AsyncFn() -> B>(make: F) {
    let suite = Suite::new(make);
    macro_rules! run {
        ($($case:ident)*) => {
            let run = async |name| {
                // Boxed, because the futures of all cases would make this one very large.
                let case = async { $(if name == stringify!($case) { Box::pin(suite.$case()).await; })* };
                assert!(tokio::time::timeout(CASE_TIMEOUT, case).await.is_ok(), "{name} is not done after {CASE_TIMEOUT:?}");
            };
            stream::iter([$(stringify!($case)),*]).for_each_concurrent(CONCURRENT_CASES, &run).await;
        };
    }
    // The first two cases take longest, so they begin first.
    run! {
        a_lease_lasts_until_its_deadline
        a_renewed_lease_outlasts_its_ttl
        a_repeated_request_gets_the_first_grant
        a_late_repeat_does_not_shorten_an_extended_lease
        a_write_needs_the_token_of_its_grant
        a_release_reports_only_its_own_grant
        a_refused_set_keeps_its_earlier_grants
        a_parked_lock_lasts_as_long_as_its_ticket
        a_transfer_replaces_the_whole_grant
        a_transfer_needs_the_exclusive_grant
        one_of_many_transfers_wins
        a_ticket_keeps_its_lock_from_a_waiter
        a_try_leaves_no_waiter
        tokens_rise
        only_the_holder_releases_or_renews
        release_is_repeatable
        a_withdrawn_waiter_is_never_granted
        a_withdrawn_attempt_is_never_granted
        a_notification_survives_a_dropped_wait
        an_unused_grant_can_be_released
        waiters_are_served_in_order
        a_lease_without_renewals_expires
        unknown_modes_are_refused
        inspect_returns_the_holder
        the_next_waiter_gets_a_broken_lock
        keys_with_special_characters_are_distinct
        one_at_a_time
        a_dropped_guard_releases_its_lock
        dropped_acquisitions_leave_nothing
        a_minimum_hold_is_kept
        readers_share_and_writers_do_not
        the_request_sets_the_number_of_permits
        modes_exclude_each_other
        a_writer_becomes_a_reader
        a_waiting_writer_blocks_later_readers
        readers_before_the_first_writer_share_the_lock
        permits_are_granted_in_order
        each_reader_and_permit_expires_separately
        readers_and_writers_take_turns
        permits_are_never_exceeded
        dropped_readers_and_permits_leave_nothing
        several_keys_are_acquired_together_or_not_at_all
        keys_in_different_orders_cause_no_deadlock
        any_acquires_a_free_key
        dropped_sets_leave_nothing
        an_owner_acquires_a_reentrant_lock_again
        only_leases_without_renewals_are_stale
        inspect_all_returns_the_holders
        held_locks_are_listed
        a_value_changes_only_if_its_condition_is_met
        values_expire
        only_the_holder_sets_the_value
        a_member_has_one_holder
        a_late_release_frees_no_member
        a_member_without_renewals_expires
        waiters_for_a_member_are_served_in_order
        waiters_get_added_members
        a_removed_member_is_held_until_its_release
        a_pool_lists_its_members
        affinity_prefers_the_last_member
        a_member_is_locked_by_its_name
        a_waiter_for_one_member_delays_no_other
        a_waiter_for_one_member_has_no_precedence
        a_wait_ends_if_its_member_is_removed
        many_tasks_share_few_members
        dropped_waits_for_members_leave_nothing
        renewals_reserve_tokens
        a_busy_process_starves_no_other
    }
}

/// How many cases run concurrently. Most cases spend their time waiting, but a higher limit would need too many
/// connections.
const CONCURRENT_CASES: usize = 4;
/// The time limit of one case.
const CASE_TIMEOUT: Duration = Duration::from_secs(120);
/// The default ttl. Like `SHORT_TTL`, it is not a whole number of milliseconds, because users may compute a ttl by
/// division.
const TTL: Duration = Duration::from_nanos(20_000_333_333);
/// The tolerance for stores that round times up to milliseconds or seconds.
const ROUNDING_TOLERANCE: Duration = Duration::from_secs(2);
/// The ttl for cases that wait out a whole lease. It is long enough for a busy machine to renew in time.
const SHORT_TTL: Duration = Duration::from_nanos(6_000_666_667);
/// The ttl of leases that a case lets expire without renewal. A backend may time out an acquisition's calls after a
/// fraction of it.
const UNRENEWED_TTL: Duration = Duration::from_secs(2);

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// Creates a suite. Its keys are unique, so that several runs can share a store.
    pub fn new(make: F) -> Self {
        Suite { make, run: LeaseId::fresh().to_string(), errors: TransientErrors::default() }
    }

    async fn client(&self) -> B {
        (self.make)().await
    }

    fn name(&self, case: &str) -> String {
        format!("{case}@{}", self.run)
    }

    fn key(&self, case: &str) -> Key {
        Key::new(self.name(case)).expect("a valid name")
    }

    async fn clean(&self, store: &B, request: &Request) {
        self.assert_release(store, &Claim::of(request), ReleaseReply::Released).await;
    }

    async fn clean_after(&self, lockers: &[Locker]) {
        for locker in lockers {
            until_quiet(locker).await;
        }
    }

    /// Waits for a lock as the core does, by alternating between `try_acquire` and `wait`.
    async fn until_granted(&self, store: &B, request: &Request) {
        let mut request = request.clone();
        for attempts in 0.. {
            match self.attempt(store, &request).await.expect("an answer") {
                AcquireReply::Granted(_) => return,
                AcquireReply::Busy(busy) => {
                    let hint = busy.retry_in.unwrap_or(Duration::from_secs(1)).min(Duration::from_secs(1));
                    match tokio::time::timeout(hint, store.wait(&request)).await {
                        Ok(Ok(WaitReply::Granted(_))) => return,
                        Ok(Ok(WaitReply::Retry)) | Err(_) => {}
                        Ok(Err(error)) => panic!("a wait failed: {error}"),
                    }
                }
                AcquireReply::NoMember => panic!("no member was named"),
            }
            assert!(attempts < 100, "{} is never granted", request.key);
            request.intent = Intent::Poll { attempt: attempts + 1 };
        }
    }
}

impl<F> std::fmt::Debug for Suite<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Suite").field("run", &self.run).finish_non_exhaustive()
    }
}

fn locker(backend: impl AsyncLock) -> Locker {
    Locker::builder(backend).prefix("").patience(CASE_TIMEOUT / 2).build().expect("a locker")
}

fn request(key: &Key, intent: Intent) -> Request {
    let owner = Owner::named("conformance");
    let now = Clock::current().now();
    Request::new(key.clone(), LeaseId::fresh(), Ttl::For(TTL), intent, owner, now)
}

fn granted(outcome: crate::backend::StepResult<AcquireReply>, what: &str) -> Option<FencingToken> {
    match outcome {
        Ok(AcquireReply::Granted(grant)) => grant.token,
        other => panic!("{what} was not granted: {other:?}"),
    }
}

fn busy(outcome: crate::backend::StepResult<AcquireReply>, what: &str) {
    assert!(matches!(outcome, Ok(AcquireReply::Busy(_))), "{what} was not busy: {outcome:?}");
}

fn fenced_after(next: &crate::locker::guard::Guard, before: &crate::locker::guard::Guard) -> bool {
    let none = next.fencing_token() == FencingToken::NONE;
    none || next.fencing_token() > before.fencing_token()
}
