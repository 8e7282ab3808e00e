//! Puts the report of a race into words, and into JSON.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tasklock::{
    LockError, LossReason,
    race::{Loss, Outage, Report, Score, Stall, Verdict, Violation, ViolationKind},
};

use super::finding::Finding;
use crate::{output::ms, supervisor::Limits};

const CHECK: &str = "race";
/// The text lists this many violations and losses. The JSON has all that the report has.
const MAX_LISTED: usize = 10;

const UNSAFE_SERVER: &str = "two processes can hold one lock: check that the address leads to one server, without a cache or a load \
    balancer. If it does, upgrade the server, or choose another store";
const UNSAFE_UNDER_STRESS: &str = "two processes can hold one lock. If you caused a fault at these times, let the store keep its \
    data through it, or check fencing tokens in your database. Otherwise upgrade the server, or choose another store";

pub(super) fn finding(report: &Report, is_stress: bool) -> Finding {
    let finding = match report.verdict() {
        Verdict::NoViolation => Finding::good(CHECK, format!("no violation seen: {}", summary(report))),
        Verdict::Unsafe => {
            let result = format!("unsafe: {}; {}", count(report.violation_count, "violation"), summary(report));
            Finding::bad(CHECK, result, if is_stress { UNSAFE_UNDER_STRESS } else { UNSAFE_SERVER })
        }
        Verdict::Unchecked => {
            let error = report.scores.iter().find_map(|score| score.last_error.as_ref());
            let was_shut_out = report.scores.iter().any(|score| score.won == 0 && score.rejected > 0);
            let needs = match error {
                Some(error) => format!("a store that serves all clients until the end. One error was: {error}"),
                None if was_shut_out => "a pause of one ttl after any other run of doctor".to_owned(),
                None => "more time: run `tasklock doctor --stress 1m`".to_owned(),
            };
            // With `--stress`, errors are no problem, because the operator causes failures on purpose.
            let failure = failure_in(report).filter(|_| !is_stress);
            let advice = failure.map(|error| format!("calls must not fail. One error was: {error}"));
            Finding { advice, ..Finding::unchecked(CHECK, &report.gaps.join("; "), needs) }
        }
    };
    let details =
        if is_stress { details(report) } else { report.violations.iter().take(1).map(violation_line).collect() };
    Finding { details, fields: fields(report), ..finding }
}

/// Returns an error that is not due to the load of the race itself.
fn failure_in(report: &Report) -> Option<&LockError> {
    let is_throttled = |error: &LockError| matches!(error, LockError::Backend(error) if error.is_throttled());
    let mut errors = report.scores.iter().filter_map(|score| score.last_error.as_ref());
    errors.find(|error| !is_throttled(error) && !error.is_overloaded())
}

/// The finding of a race that could not begin.
pub(super) fn not_run(cause: &str, needs: String) -> Finding {
    Finding { fields: vec![("verdict", json!(name_of(Verdict::Unchecked)))], ..Finding::unchecked(CHECK, cause, needs) }
}

pub(super) fn progress(report: &Report) -> String {
    let counts = [
        count(answers(report), "answer"),
        count(report.scores.iter().map(|score| score.errors).sum(), "error"),
        count(report.loss_count, "lost lock"),
        count(report.violation_count, "violation"),
    ];
    let outage = report.longest_outage.map(|outage| format!("; longest outage: {}", length_of(outage)));
    let stall = report.slowest_moment.map(|stall| format!("; slowest moment: {:.1?}", stall.length));
    format!("after {}s: {}{}", report.length.as_secs(), counts.join(", "), outage.or(stall).unwrap_or_default())
}

fn summary(report: &Report) -> String {
    format!("{} clients got {} in {:.1?}", report.clients, count(answers(report), "answer"), report.length)
}

fn answers(report: &Report) -> u64 {
    report.scores.iter().map(|score| score.won + score.rejected).sum()
}

fn details(report: &Report) -> Vec<String> {
    let mut lines = list("violations", report.violation_count, report.violations.iter().map(violation_line));
    let loss = |loss: &Loss| format!("{} {}: {}", timestamp(loss.at), loss.contest, loss.reason);
    lines.extend(list("lost locks", report.loss_count, report.losses.iter().map(loss)));
    lines.push(match report.longest_outage {
        Some(outage) => format!("longest outage: {}, from {}", length_of(outage), timestamp(outage.at)),
        None => "longest outage: none seen".to_owned(),
    });
    let stall =
        |stall: Stall| format!("slowest moment: no answer for {:.1?}, from {}", stall.length, timestamp(stall.at));
    lines.extend(report.slowest_moment.map(stall));
    let NeededTtl { rust, cli } = NeededTtl::of(report);
    lines.push(format!(
        "to keep locks through this, set a ttl above {rust:.1?} in Rust, and above {cli:.1?} for the CLI"
    ));
    if report.verdict() == Verdict::Unsafe {
        lines.extend(report.gaps.iter().map(|gap| format!("not checked: {gap}")));
    }
    lines.push(row(["contest", "won", "rejected", "errors", "median", "p99", "max"].map(str::to_owned)));
    for Score { contest, won, rejected, errors, latency, .. } in &report.scores {
        let [won, rejected, errors] = [won, rejected, errors].map(u64::to_string);
        let [median, p99, max] = [latency.median, latency.p99, latency.max].map(|time| format!("{time:.1?}"));
        lines.push(row([contest.to_string(), won, rejected, errors, median, p99, max]));
    }
    lines
}

/// The shortest ttls with which a holder keeps its lock through the longest outage or stall of the race.
struct NeededTtl {
    rust: Duration,
    cli: Duration,
}

impl NeededTtl {
    fn of(report: &Report) -> Self {
        let outage = report.longest_outage.map(|outage| outage.length);
        let stall = report.slowest_moment.map(|stall| stall.length);
        let longest = outage.max(stall).unwrap_or_default();
        NeededTtl { rust: longest * 3 / 2, cli: Limits::ttl_to_outlast(longest) }
    }
}

fn list(title: &str, total: u64, items: impl Iterator<Item = String>) -> Vec<String> {
    let heading = match total {
        0 => format!("{title}: none"),
        _ if total > MAX_LISTED as u64 => format!("{title}: {total}, of which the first {MAX_LISTED} follow"),
        _ => format!("{title}: {total}"),
    };
    [heading].into_iter().chain(items.take(MAX_LISTED).map(|item| format!("  {item}"))).collect()
}

fn row([name, cells @ ..]: [String; 7]) -> String {
    format!("{name:<10}{}", cells.map(|cell| format!("{cell:>10}")).concat())
}

fn violation_line(violation: &Violation) -> String {
    format!("{} {}", timestamp(violation.at), violation.description)
}

fn length_of(outage: Outage) -> String {
    format!("{:.1?}{}", outage.length, if outage.is_over { "" } else { " so far" })
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn timestamp(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

fn fields(report: &Report) -> Vec<(&'static str, Value)> {
    let outage =
        |outage: Outage| json!({ "at": timestamp(outage.at), "length_ms": ms(outage.length), "over": outage.is_over });
    let stall = |stall: Stall| json!({ "at": timestamp(stall.at), "length_ms": ms(stall.length) });
    let needed = NeededTtl::of(report);
    vec![
        ("verdict", json!(name_of(report.verdict()))),
        ("clients", json!(report.clients)),
        ("length_ms", json!(ms(report.length))),
        ("violation_count", json!(report.violation_count)),
        ("violations", report.violations.iter().map(violation_object).collect()),
        ("lost_lock_count", json!(report.loss_count)),
        ("lost_locks", report.losses.iter().map(loss_object).collect()),
        ("longest_outage", json!(report.longest_outage.map(outage))),
        ("slowest_moment", json!(report.slowest_moment.map(stall))),
        ("needed_ttl", json!({ "rust_ms": ms(needed.rust), "cli_ms": ms(needed.cli) })),
        ("contests", report.scores.iter().map(score_object).collect()),
    ]
}

fn name_of(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::NoViolation => "no_violation",
        Verdict::Unsafe => "unsafe",
        Verdict::Unchecked => "unchecked",
    }
}

fn violation_object(violation: &Violation) -> Value {
    let kind = match violation.kind {
        ViolationKind::SecondHolder => "second_holder",
        ViolationKind::StaleToken => "stale_token",
        ViolationKind::SecondWriter => "second_writer",
        ViolationKind::ForgottenLease => "forgotten_lease",
        _ => "other",
    };
    let Violation { at, contest, description, .. } = violation;
    json!({ "at": timestamp(*at), "contest": contest.to_string(), "kind": kind, "description": description })
}

fn loss_object(loss: &Loss) -> Value {
    let reason = match loss.reason {
        LossReason::Expired => "expired",
        LossReason::Revoked => "revoked",
        LossReason::Unreachable => "unreachable",
        LossReason::SessionClosed => "session_closed",
        _ => "other",
    };
    json!({ "at": timestamp(loss.at), "contest": loss.contest.to_string(), "reason": reason })
}

fn score_object(score: &Score) -> Value {
    let millis = |time: Duration| time.as_micros() as f64 / 1000.0;
    json!({
        "contest": score.contest.to_string(),
        "won": score.won,
        "rejected": score.rejected,
        "errors": score.errors,
        "last_error": score.last_error.as_ref().map(ToString::to_string),
        "median_ms": millis(score.latency.median),
        "p99_ms": millis(score.latency.p99),
        "max_ms": millis(score.latency.max),
    })
}
