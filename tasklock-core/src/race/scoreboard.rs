//! [`Scoreboard`]: collects the results of all clients in a race.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use tokio::time::Instant;

use super::{
    contest::Contest,
    latency::Histogram,
    referee::{Referee, name_of},
    report::{Loss, Outage, Report, Score, Stall, Violation, ViolationKind},
    seat::Seat,
};
use crate::{
    backend::capabilities::Fencing, error::lock_error::LockError, locker::lease::Lease, model::ending::LossReason,
};

/// The maximum length of a report's lists of violations and losses.
const MAX_LISTED: usize = 100;
/// An attempt that exceeds its wait by this time counts as an outage.
const UNRESPONSIVE: Duration = Duration::from_secs(2);
/// The minimum number of answered attempts per client, on average. A contest with fewer is inconclusive.
const MIN_ANSWERS_PER_CLIENT: u64 = 3;

/// What a failed call means for the verdict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Errors {
    /// Any error makes the race inconclusive, because a store that throttles requests has not been tested under
    /// contention.
    SpoilTheRace,
    /// Errors are tolerated, because an operator causes outages on purpose.
    AreExpected,
}

pub(super) struct Scoreboard {
    start: Instant,
    clients: usize,
    errors: Errors,
    referee: Referee,
    tallies: BTreeMap<Contest, Tally>,
    violations: Vec<Violation>,
    violation_count: u64,
    losses: Vec<Loss>,
    loss_count: u64,
}

#[derive(Default)]
struct Tally {
    won: u64,
    rejected: u64,
    errors: u64,
    last_error: Option<LockError>,
    latencies: Histogram,
    unanswered: BTreeMap<Seat, Unanswered>,
    longest_outage: Option<Outage>,
    longest_stall: Option<Stall>,
}

/// The attempts of one seat since the last answer that it got.
struct Unanswered {
    since: Instant,
    at: SystemTime,
    has_failed: bool,
}

impl Scoreboard {
    pub(super) fn new(contests: &[Contest], clients: usize, fencing: Fencing, errors: Errors) -> Self {
        Scoreboard {
            start: Instant::now(),
            clients,
            errors,
            referee: Referee::new(fencing),
            tallies: contests.iter().map(|contest| (*contest, Tally::default())).collect(),
            violations: Vec::new(),
            violation_count: 0,
            losses: Vec::new(),
            loss_count: 0,
        }
    }

    pub(super) fn attempt_begins(&mut self, seat: Seat) {
        let first = || Unanswered { since: Instant::now(), at: SystemTime::now(), has_failed: false };
        self.tally(seat).unanswered.entry(seat).or_insert_with(first);
    }

    /// Records the result of an attempt. `Ok(true)` means that it acquired the lock or wrote the value.
    pub(super) fn attempt_ends(&mut self, seat: Seat, outcome: Result<bool, LockError>, latency: Duration) {
        let has_won = match outcome {
            Ok(has_won) => has_won,
            Err(error) => return self.call_failed(seat, error),
        };
        let tally = self.tally(seat);
        tally.won += u64::from(has_won);
        tally.rejected += u64::from(!has_won);
        tally.latencies.add(latency);
        let Some(unanswered) = tally.unanswered.remove(&seat) else { return };
        tally.longest_stall = slowest(tally.longest_stall.into_iter().chain([unanswered.stall()]));
        let outage = unanswered.outage(seat).map(|outage| Outage { is_over: true, ..outage });
        tally.longest_outage = longest(tally.longest_outage.into_iter().chain(outage));
    }

    pub(super) fn call_failed(&mut self, seat: Seat, error: LockError) {
        let tally = self.tally(seat);
        tally.errors += 1;
        tally.last_error = Some(error);
        if let Some(unanswered) = tally.unanswered.get_mut(&seat) {
            unanswered.has_failed = true;
        }
    }

    pub(super) fn hold_begins(&mut self, seat: Seat, lease: &Lease) {
        if let Some((kind, description)) = self.referee.enter(seat.client, lease) {
            self.violation(seat.contest, kind, description);
        }
    }

    /// Records the end of a hold, and whether its lease was lost. Call this before releasing the lock.
    pub(super) fn hold_ends(&mut self, seat: Seat, lease: &Lease) {
        self.referee.leave(seat.client, lease);
        let Err(LockError::Lost { reason, token, .. }) = lease.check() else { return };
        self.loss_count += 1;
        if self.losses.len() < MAX_LISTED {
            self.losses.push(Loss { at: SystemTime::now(), contest: seat.contest, reason });
        }
        if reason == LossReason::Revoked {
            let lease = format!("the lease of client {} on {:?} (token {token})", seat.client, name_of(lease));
            let description = format!("{lease} vanished before its deadline: {reason}");
            self.violation(seat.contest, ViolationKind::ForgottenLease, description);
        }
    }

    pub(super) fn violation(&mut self, contest: Contest, kind: ViolationKind, description: String) {
        self.violation_count += 1;
        if self.violations.len() < MAX_LISTED {
            self.violations.push(Violation { at: SystemTime::now(), contest, kind, description });
        }
    }

    pub(super) fn report(&self) -> Report {
        let without_waits = self.tallies.iter().filter(|(contest, _)| contest.wait().is_zero());
        Report {
            length: self.start.elapsed(),
            clients: self.clients,
            scores: self.tallies.iter().map(|(contest, tally)| tally.score(*contest)).collect(),
            violations: self.violations.clone(),
            violation_count: self.violation_count,
            losses: self.losses.clone(),
            loss_count: self.loss_count,
            longest_outage: longest(without_waits.clone().flat_map(|(_, tally)| tally.outages())),
            slowest_moment: slowest(without_waits.flat_map(|(_, tally)| tally.stalls())),
            gaps: self.reasons_for_doubt(),
        }
    }

    /// Lists the reasons why the race is inconclusive. Contests are grouped by reason, because an outage affects all of
    /// them.
    fn reasons_for_doubt(&self) -> Vec<String> {
        let mut gaps = BTreeMap::<_, Vec<_>>::new();
        for (contest, tally) in &self.tallies {
            if let Some(gap) = self.inconclusive_reason(tally) {
                gaps.entry(gap).or_default().push(contest.to_string());
            }
        }
        gaps.into_iter().map(|(gap, contests)| format!("{gap} ({})", contests.join(", "))).collect()
    }

    fn inconclusive_reason(&self, tally: &Tally) -> Option<&'static str> {
        let answers = tally.won + tally.rejected;
        if tally.errors > 0 && (answers == 0 || self.errors == Errors::SpoilTheRace) {
            Some("calls to the store failed")
        } else if tally.unanswered.values().any(|unanswered| unanswered.has_failed) {
            Some("calls to the store were failing at the end")
        } else if tally.present_outages().next().is_some() {
            Some("the store had not answered all attempts at the end")
        } else if answers < MIN_ANSWERS_PER_CLIENT * self.clients as u64 {
            Some("the store answered too few attempts in this time")
        } else if tally.won == 0 {
            Some("no client got the key, because a lease from outside this race held it")
        } else {
            None
        }
    }

    fn tally(&mut self, seat: Seat) -> &mut Tally {
        self.tallies.entry(seat.contest).or_default()
    }
}

impl Tally {
    fn score(&self, contest: Contest) -> Score {
        Score {
            contest,
            won: self.won,
            rejected: self.rejected,
            errors: self.errors,
            last_error: self.last_error.clone(),
            latency: self.latencies.latency(),
        }
    }

    fn present_outages(&self) -> impl Iterator<Item = Outage> {
        self.unanswered.iter().filter_map(|(seat, unanswered)| unanswered.outage(*seat))
    }

    fn outages(&self) -> impl Iterator<Item = Outage> {
        self.present_outages().filter(|_| !self.is_forbidden()).chain(self.longest_outage)
    }

    fn stalls(&self) -> impl Iterator<Item = Stall> {
        self.unanswered.values().map(Unanswered::stall).filter(|_| !self.is_forbidden()).chain(self.longest_stall)
    }

    /// Returns whether no attempt was answered and the last error is permanent, as with a missing permission. That is
    /// not an outage.
    fn is_forbidden(&self) -> bool {
        let has_never_worked = self.won + self.rejected == 0;
        has_never_worked && self.last_error.as_ref().is_some_and(|error| !error.is_retryable())
    }
}

impl Unanswered {
    fn stall(&self) -> Stall {
        Stall { at: self.at, length: self.since.elapsed() }
    }

    fn outage(&self, seat: Seat) -> Option<Outage> {
        let length = self.since.elapsed();
        let is_overdue = length > seat.contest.wait() + UNRESPONSIVE;
        (self.has_failed || is_overdue).then_some(Outage { at: self.at, length, is_over: false })
    }
}

fn longest(outages: impl Iterator<Item = Outage>) -> Option<Outage> {
    outages.max_by_key(|outage| outage.length)
}

fn slowest(stalls: impl Iterator<Item = Stall>) -> Option<Stall> {
    stalls.max_by_key(|stall| stall.length)
}
