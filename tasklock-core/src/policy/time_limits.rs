//! When a call to the store times out, and whether the store or this process is to blame. Pure: the caller supplies all
//! times.
//!
//! # The limit of a call
//!
//! | call | times out after | a slow store gets up to |
//! |---|---|---|
//! | attempt, confirmation | `patience`, and at least 5 s; after an outage in the queue only the rest of `patience`, and at least 1 s | half of the ttl, at most 1 min |
//! | attempt for several keys | 10 s, or the rest of `wait` | half of the ttl, at most 1 min, within `wait` |
//! | renewal | a quarter of the lease's remaining time: 2 ms to 5 s; longer after a slow renewal | the deadline, at most 10 min |
//! | `extend`, `set_value` | the limit of a renewal | half of the remaining time, at most 1 min |
//! | release | 5 s, doubled with each failure up to 80 s | no extra time |
//! | the caller's wait for a release | 5 s, with the wait for admission; the release then continues in the background | no extra time |
//! | value | 10 s | half of the ttl, at most 1 min |
//! | `inspect` and other queries | 10 s | no extra time |
//! | one request of a backend, within any of these calls | its own timeout, such as 3 s on Redis | on Redis and RabbitMQ no extra time; elsewhere [the limit of the call](#the-limits-of-backends) |
//!
//! A call's limit starts when the call is sent, so it excludes the wait for admission. If the caller's `wait` ends
//! earlier, the caller fails, but the call continues, and its lease is withdrawn. A call that times out has an unknown
//! outcome.
//!
//! A renewal that times out is retried, but a late reply is still accepted within the time in the last column. For all
//! other calls, [`CallTimer`] restarts the limit whenever the store shows that it is only slow.
//!
//! A renewal comes up to a sixteenth of its period early, and at most 250 ms, so that the leases of a process share
//! their calls. An unanswered renewal is retried on another connection. After a late reply, later renewals get more
//! time, until the store is fast again.
//!
//! # The state of the store
//!
//! | state | evidence | result |
//! |---|---|---|
//! | slow | The store has answered a part of this call. With a ttl above 30 s, an answer to any other call or to a ping counts, too. | The limit restarts. |
//! | unresponsive | No call was answered for 5 s. For a caller that gives up, the length of its own wait is enough, counted as 0.5 s to 2 s. | An outage: it uses up `patience`, also in the queue. |
//! | failing | Every admitted call since the last success has failed. | An outage, with the error of the store. |
//! | overloaded | Neither unresponsive nor failing, and the caller's time has gone into this process's queue or backlog, or into the attempts of other tasks for its key. | `is_overloaded()`. |
//!
//! This process has a *backlog* if one of its timers was 20 ms late during the caller's wait. Answers may then be
//! unread, so the store counts as unresponsive only after a longer time.
//!
//! [`StoreHealth`] keeps all that evidence, and `driver/diagnosis.rs` chooses the error from it. A backlog is overload
//! only if calls wait for admission, or if a timer was late by a tenth of the caller's wait.
//!
//! # The limits of backends
//!
//! A backend limits each request, too, such as by `timeout` in its address. That limit usually ends the call first, so
//! that the next call replaces a dead connection. If the store is known to be slow, the core is *patient*, and a
//! backend that uses `reply_within` keeps waiting instead. [`CallContext`](crate::runtime::call_context::CallContext) only carries
//! that decision to the backend.

use std::time::Duration;

use crate::{
    error::backend_error::BackendError,
    policy::options::{DEFAULT_TTL, Ttl},
    runtime::{call_context::Priority, clock::Mono},
};

const SHORTEST_ATTEMPT: Duration = Duration::from_secs(5);
/// The minimum time limit of an attempt that is admitted just before its patience runs out.
const LAST_ATTEMPT: Duration = Duration::from_secs(1);
const ATTEMPT_FOR_SEVERAL_KEYS: Duration = Duration::from_secs(10);
const SHORTEST_RENEWAL: Duration = Duration::from_millis(2);
const LONGEST_RENEWAL: Duration = Duration::from_secs(5);
const FIRST_RELEASE: Duration = Duration::from_secs(5);
/// How long a caller waits for its release, which then continues in the background.
pub(crate) const RELEASE_WAIT: Duration = Duration::from_secs(5);
/// How long a caller that may exit next waits for the releases of dropped guards.
pub(crate) const CLEANUP_WAIT: Duration = Duration::from_secs(2);
/// The time limit of a query such as `inspect`, of its wait for admission, and of a ping.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time that a slow store gets for a write, however long the ttl is.
const SLOWEST_WRITE: Duration = Duration::from_secs(60);
/// The longest wait for an overdue renewal, which only a very long lease reaches.
const SLOWEST_RENEWAL: Duration = Duration::from_secs(600);

/// How often a call without a reply is checked. If the user's task hangs while polling its own call, a background task
/// has taken over the call before the first check.
const CHECK_INTERVAL: Duration = Duration::from_millis(1_250);
/// If an attempt is unanswered for this long, the caller's failure is not blamed on contention.
const LONG_ATTEMPT: Duration = Duration::from_secs(2);
/// Bounds on how long the store must be unresponsive to be blamed for a caller's failure. Between them, the threshold
/// is the length of the caller's wait.
const SHORTEST_SILENCE: Duration = Duration::from_millis(500);
const LONGEST_SILENCE: Duration = Duration::from_secs(2);
/// The timer lag from which this process counts as having a backlog.
pub(crate) const BACKLOG: Duration = Duration::from_millis(20);
/// A backlog ends when no timer has been late for this long. One punctual timer is not enough: even an overloaded
/// process has some.
const BACKLOG_COOLDOWN: Duration = Duration::from_secs(1);

// ── The limit of a call ─────────────────────────────────────────────────────────────────────────────────────────────

/// How long one call may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeLimit {
    /// Without an answer within this time, the outcome is unknown.
    pub within: Duration,
    /// If the store is only slow, the call may take this long. Never less than `within`.
    pub longest: Duration,
}

impl TimeLimit {
    /// Returns a limit that is not extended for a slow store.
    pub(crate) fn fixed(within: Duration) -> Self {
        TimeLimit { within, longest: within }
    }

    /// Returns the limit of an attempt. `patience_left` is less than `patience` if the attempt was queued during an
    /// outage.
    pub(crate) fn attempt(patience: Duration, patience_left: Duration, ttl: Duration) -> Self {
        Self::write(attempt_limit(patience).min(patience_left), ttl)
    }

    pub(crate) fn attempt_for_several_keys(wait_left: Duration, ttl: Duration) -> Self {
        let TimeLimit { within, longest } = Self::write(ATTEMPT_FOR_SEVERAL_KEYS, ttl);
        TimeLimit { within: within.min(wait_left), longest: longest.min(wait_left) }
    }

    /// Returns the limit of a renewal: a quarter of the time that the lease has `left`, which leaves time for a retry.
    ///
    /// If the last renewal was `slow`, the limit grows to 1.5 times its duration, because retries would only compete
    /// with this renewal.
    pub(crate) fn renewal(left: Duration, slow: Option<Duration>) -> Self {
        let usual = (left / 4).clamp(SHORTEST_RENEWAL, LONGEST_RENEWAL);
        let after_slow_one = slow.map_or(Duration::ZERO, |last| (last * 3 / 2).min(left / 5 * 4));
        Self::fixed(usual.max(after_slow_one))
    }

    /// Returns the limit of a release. It doubles with each failure, so that retries do not overload a slow store.
    pub(crate) fn release(failures: u32) -> Self {
        Self::fixed(FIRST_RELEASE * (1 << failures.min(4)))
    }

    pub(crate) fn value(ttl: Duration) -> Self {
        Self::write(QUERY_TIMEOUT, ttl)
    }

    /// Extends `longest`, so that a late reply to a renewal is accepted while the lease has time `left`.
    pub(crate) fn or_overdue(self, left: Duration) -> Self {
        TimeLimit { longest: self.within.max(left.min(SLOWEST_RENEWAL)), ..self }
    }

    /// Returns the limit of a write whose effect is valid for `lasts`. A slow store gets up to half of that time.
    pub(crate) fn write(within: Duration, lasts: Duration) -> Self {
        TimeLimit { within, longest: within.max((lasts / 2).min(SLOWEST_WRITE)) }
    }
}

/// Returns the usual limit of an attempt. A try gives up after that time, too.
pub(crate) fn attempt_limit(patience: Duration) -> Duration {
    patience.max(SHORTEST_ATTEMPT)
}

/// Returns the deadline of an attempt that is admitted during an outage.
pub(crate) fn end_of_patience(outage_since: Mono, patience: Duration, now: Mono) -> Mono {
    outage_since.after(patience).max(now.after(LAST_ATTEMPT))
}

/// Tracks the time limit of one call, and restarts it while the store is slow but still answers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTimer {
    pub(crate) priority: Priority,
    limit: TimeLimit,
    /// Answers to other calls restart the limit, too.
    tolerates_slow_writes: bool,
    /// An earlier try of this call got no reply. The backend has replaced that connection, so another delay means a
    /// slow store.
    is_retry: bool,
    /// The time of the current check. Like `ends_at`, it is measured from when the call was sent.
    checked_at: Duration,
    ends_at: Duration,
}

/// The result of checking a call that has no reply yet.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum TimerCheck {
    TimedOut {
        after: Duration,
    },
    Waits {
        /// The time that is left, if the limit has restarted.
        extended: Option<Duration>,
        /// Whether the backend should keep waiting beyond its own timeout.
        is_patient: bool,
        /// Whether to ping the store, to learn if it answers at all.
        needs_ping: bool,
    },
}

impl CallTimer {
    pub(crate) fn new(priority: Priority, limit: TimeLimit) -> Self {
        debug_assert!(limit.within <= limit.longest, "{limit:?}");
        CallTimer {
            priority,
            limit,
            tolerates_slow_writes: false,
            is_retry: false,
            checked_at: Duration::ZERO,
            ends_at: limit.within,
        }
    }

    /// Tolerates slow writes if the lease's `ttl` is above the default, because a user who chooses a long ttl expects a
    /// slow store.
    pub(crate) fn with_ttl(self, ttl: Ttl) -> Self {
        let tolerates_slow_writes = ttl.length() > DEFAULT_TTL && self.limit.longest > self.limit.within;
        CallTimer { tolerates_slow_writes, ..self }
    }

    pub(crate) fn retry_if(self, is_retry: bool) -> Self {
        CallTimer { is_retry, ..self }
    }

    /// Advances to the next [`check`](Self::check), and returns its time, measured from when the call was sent.
    pub(crate) fn next_check(&mut self) -> Duration {
        self.checked_at = self.ends_at.min(self.checked_at + CHECK_INTERVAL);
        self.checked_at
    }

    /// Whether replies to this call's requests count as progress. Replies before the first check do not, because they
    /// say nothing about the request that is slow.
    pub(crate) fn counts_replies(&self) -> bool {
        self.checked_at > CHECK_INTERVAL
    }

    /// Decides whether the call has timed out or keeps waiting.
    ///
    /// `last_answer` is the time of the store's latest answer, measured from when the call was sent. `has_own_reply`
    /// says that a request of this call was answered since the last check.
    pub(crate) fn check(&mut self, last_answer: Duration, has_own_reply: bool) -> TimerCheck {
        // Ignore answers before the first check: they may already have been in flight when the store failed.
        let store_answers = last_answer >= CHECK_INTERVAL;
        let restarted_end = self.limit.longest.min(last_answer + self.limit.within);
        let is_only_slow = store_answers && (has_own_reply || self.tolerates_slow_writes);
        let mut extended = None;
        if is_only_slow && restarted_end > self.ends_at {
            self.ends_at = restarted_end;
            extended = Some(self.ends_at - self.checked_at);
        }
        if self.checked_at >= self.ends_at {
            return TimerCheck::TimedOut { after: self.ends_at };
        }

        // Early in a call that is not a retry, let the backend's own timeout fire, so that the retry replaces a dead
        // connection.
        let is_late = self.checked_at + CHECK_INTERVAL >= self.limit.within;
        let is_patient = store_answers && (self.is_retry || is_late);
        let needs_ping = self.tolerates_slow_writes || (self.is_retry && self.priority != Priority::Held);
        TimerCheck::Waits { extended, is_patient, needs_ping }
    }
}

// ── The state of the store ──────────────────────────────────────────────────────────────────────────────────────────

/// Whether an attempt has been `unanswered` for too long to blame the caller's failure on contention. `waited` is the
/// caller's total wait.
pub(crate) fn is_long_attempt(unanswered: Duration, waited: Duration) -> bool {
    unanswered >= LONG_ATTEMPT.min(waited / 2)
}

/// As [`is_long_attempt`], for the case that the previous attempt found the lock held.
pub(crate) fn is_long_poll(unanswered: Duration) -> bool {
    unanswered >= LONG_ATTEMPT
}

/// Whether an attempt has waited longer for its admission than for its answer.
pub(crate) fn has_mostly_queued(queued: Mono, sent: Mono, now: Mono) -> bool {
    sent.since(queued) > now.since(sent)
}

/// What the calls of one locker have shown about its store.
#[derive(Debug)]
pub(crate) struct StoreHealth {
    last_answer: Mono,
    /// When the first call after the last answer was sent.
    silent_since: Option<Mono>,
    /// The end of the last admitted call that did not fail.
    last_success: Mono,
    /// Since when all admitted calls have failed, and the last error. Pings and renewals may succeed meanwhile.
    failing: Option<(Mono, BackendError)>,
    /// When the store last reported a quarantine.
    quarantined_at: Option<Mono>,
    is_ping_in_flight: bool,
    backlog: Option<Backlog>,
}

/// The latest period in which the timers of this process were late.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    last_seen: Mono,
    worst_lag: Duration,
}

impl StoreHealth {
    pub(crate) fn new() -> Self {
        let never_yet = Mono::from_nanos(0);
        StoreHealth {
            last_answer: never_yet,
            silent_since: None,
            last_success: never_yet,
            failing: None,
            quarantined_at: None,
            is_ping_in_flight: false,
            backlog: None,
        }
    }

    pub(crate) fn sent(&mut self, now: Mono) {
        self.silent_since.get_or_insert(now);
    }

    /// Records that the store has answered a request of any kind.
    pub(crate) fn answered(&mut self, now: Mono) {
        self.last_answer = now;
        self.silent_since = None;
    }

    /// Records the outcome of an admitted call. A permanent error counts as a success here, because the store has
    /// answered.
    pub(crate) fn ended(&mut self, sent: Mono, now: Mono, error: Option<&BackendError>) {
        if error.and_then(BackendError::quarantine_left).is_some() {
            self.quarantined_at = Some(now);
        }
        match error.filter(|error| error.is_retryable()) {
            Some(error) => {
                let (since, earlier) = self.failing.take().unzip();
                let since = since.unwrap_or(sent.max(self.last_success));
                self.failing = Some((since, error.clone().or_cause_of(earlier)));
            }
            None => {
                self.answered(now);
                self.last_success = now;
                self.failing = None;
            }
        }
    }

    pub(crate) fn was_quarantined_within(&self, time: Duration, now: Mono) -> bool {
        self.quarantined_at.is_some_and(|at| now.since(at) < time)
    }

    pub(crate) fn last_answer(&self) -> Mono {
        self.last_answer
    }

    /// Returns whether to send a ping now. All slow calls share one ping, and none is needed after a recent answer.
    pub(crate) fn begin_ping(&mut self, now: Mono) -> bool {
        if self.is_ping_in_flight || now.since(self.last_answer) < CHECK_INTERVAL {
            return false;
        }
        self.is_ping_in_flight = true;
        self.sent(now);
        true
    }

    pub(crate) fn end_ping(&mut self) {
        self.is_ping_in_flight = false;
    }

    /// Returns the start of the present outage, if there is one.
    pub(crate) fn outage_since(&self, now: Mono) -> Option<Mono> {
        let failing_since = self.failing.as_ref().map(|(since, _)| *since);
        failing_since.into_iter().chain(self.silent_for(SHORTEST_ATTEMPT, now)).min()
    }

    /// Records that a timer of this process was late by `lag`.
    pub(crate) fn lagged(&mut self, lag: Duration, now: Mono) {
        if lag < BACKLOG {
            return;
        }
        let ongoing = self.backlog.filter(|backlog| now.since(backlog.last_seen) <= lag + BACKLOG_COOLDOWN);
        let worst_lag = ongoing.map_or(lag, |backlog| backlog.worst_lag.max(lag));
        self.backlog = Some(Backlog { last_seen: now, worst_lag });
    }

    /// Returns the worst timer lag of this process, if it had a backlog within the last `waited`.
    pub(crate) fn backlog_during(&self, waited: Duration, now: Mono) -> Option<Duration> {
        let Backlog { last_seen, worst_lag } = self.backlog?;
        (now.since(last_seen) <= waited).then_some(worst_lag)
    }

    /// Returns the error for a caller that has `waited` in vain, if an outage is to blame.
    pub(crate) fn outage_error(&self, waited: Duration, now: Mono) -> Option<BackendError> {
        if let Some((_, error)) = &self.failing {
            return Some(error.to_transient());
        }
        // A process with a backlog sends late, and reads the answers late.
        let lag = self.backlog_during(waited, now).filter(|lag| *lag >= waited / 10);
        let own_delay = lag.map_or(Duration::ZERO, |lag| (lag * 4).min(SHORTEST_ATTEMPT));
        let silence = waited.clamp(SHORTEST_SILENCE, LONGEST_SILENCE) + own_delay;
        self.silent_for(silence, now).map(|_| BackendError::transient("the store did not answer in time"))
    }

    /// Returns the error for a caller that gives up before the store answers. The wait may be too short to receive the
    /// store's error, so the message includes the error of the last failed call.
    pub(crate) fn no_answer(&self) -> BackendError {
        let cause = self.failing.as_ref().map(|(_, error)| error).filter(|error| !error.is_own_timeout());
        let cause = cause.map(|cause| format!("; an earlier call has failed: {cause}")).unwrap_or_default();
        BackendError::own_timeout(format!("the store did not answer in time{cause}"))
    }

    fn silent_for(&self, time: Duration, now: Mono) -> Option<Mono> {
        self.silent_since.filter(|since| since.after(time) <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: fn(u64) -> Duration = Duration::from_secs;

    /// Returns when a call times out if the store answers other calls until `answers_until`.
    fn timeout(ttl: Duration, answers_until: Duration) -> Duration {
        let mut timer =
            CallTimer::new(Priority::New, TimeLimit::attempt(S(10), Duration::MAX, ttl)).with_ttl(ttl.into());
        loop {
            let now = timer.next_check();
            if let TimerCheck::TimedOut { after } = timer.check(now.min(answers_until), false) {
                return after;
            }
        }
    }

    #[test]
    fn only_a_long_ttl_and_a_store_that_answers_extend_an_attempt() {
        assert_eq!([timeout(S(30), S(99)), timeout(S(100), S(0))], [S(10); 2]);
        assert_eq!([timeout(S(100), S(20)), timeout(S(100), S(99)), timeout(S(900), S(99))], [S(30), S(50), S(60)]);
    }

    #[test]
    fn a_backlog_of_this_process_is_no_silence_of_the_store() {
        let at = |seconds| Mono::from_nanos(0).after(S(seconds));
        let is_outage = |lags: &[Duration], now| {
            let mut health = StoreHealth::new();
            health.sent(at(10));
            lags.iter().for_each(|lag| health.lagged(*lag, at(now)));
            health.outage_error(S(1), at(now)).is_some()
        };
        let hiccup = Duration::from_millis(30);
        assert!(is_outage(&[], 11));
        assert!(is_outage(&[hiccup], 11), "a hiccup explains no second of silence");
        assert!(!is_outage(&[S(1)], 11));
        assert!(!is_outage(&[S(1), hiccup, S(0)], 11), "a timer on time ends no backlog");
        assert!(is_outage(&[S(60)], 16), "no backlog excuses a long silence");
    }

    #[test]
    fn an_earlier_backlog_explains_nothing() {
        let at = |seconds| Mono::from_nanos(0).after(S(seconds));
        let mut health = StoreHealth::new();
        health.lagged(S(2), at(10));
        assert_eq!(health.backlog_during(S(1), at(11)), Some(S(2)));
        assert_eq!(health.backlog_during(S(1), at(12)), None);
        health.lagged(BACKLOG, at(12));
        assert_eq!(health.backlog_during(S(1), at(12)), Some(BACKLOG));
    }
}
