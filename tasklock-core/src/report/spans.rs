//! The spans `tasklock.acquire` and `tasklock.hold`. Both are children of the caller's span.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tracing::{Level, Span, field::Empty, level_filters::LevelFilter};

use super::{outcome::AcquireOutcome, reporter::Reporter, shown::Shown};
use crate::{key::name::Key, token::FencingToken};

/// A span of more keys names only their number.
const MOST_KEYS: usize = 8;

/// A cheap first test. With `true`, the subscriber may still decline a span.
#[inline]
pub(super) fn may_be_enabled() -> bool {
    Level::INFO <= LevelFilter::current()
}

pub(super) fn acquire(reporter: &Reporter, keys: &[Key]) -> Span {
    guarded(|| {
        tracing::info_span!(
            target: "tasklock", "tasklock.acquire",
            key = %listed(reporter, keys.iter()), backend = reporter.backend, token = Empty,
            "error.type" = Empty, otel.status_code = Empty
        )
    })
}

/// `token` is `None` for several keys.
#[inline]
pub(crate) fn hold<'a>(
    reporter: &Reporter,
    keys: impl ExactSizeIterator<Item = &'a Key>,
    token: Option<FencingToken>,
) -> Span {
    if !may_be_enabled() {
        return Span::none();
    }
    guarded(|| {
        tracing::info_span!(
            target: "tasklock", "tasklock.hold",
            key = %listed(reporter, keys), backend = reporter.backend, token = token.map(FencingToken::get),
            "error.type" = Empty, otel.status_code = Empty
        )
    })
}

/// Records the outcome of an acquisition, or the loss of a body's lock.
pub(crate) fn ended(span: &Span, outcome: AcquireOutcome) {
    let Some(error_type) = outcome.error_type() else { return };
    span.record("error.type", error_type);
    // A refused try and a cancelled call are everyday events.
    if !matches!(outcome, AcquireOutcome::Held | AcquireOutcome::Cancelled) {
        span.record("otel.status_code", "error");
    }
}

/// `tracing-subscriber` panics if the destructor of a thread-local value makes a span, and that would abort the process.
fn guarded(make: impl FnOnce() -> Span) -> Span {
    catch_unwind(AssertUnwindSafe(make)).unwrap_or_else(|_| Span::none())
}

fn listed<'a>(reporter: &Reporter, keys: impl ExactSizeIterator<Item = &'a Key>) -> String {
    let more = keys.len().saturating_sub(MOST_KEYS);
    let shown = keys.take(MOST_KEYS).map(|key| Shown { key, redact: reporter.redact }.to_string());
    shown.chain((more > 0).then(|| format!("and {more} more"))).collect::<Vec<_>>().join(", ")
}
