//! The spans `tasklock.acquire` and `tasklock.hold`. Both are children of the caller's span.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tracing::{Level, Span, field::Empty, level_filters::LevelFilter};

use super::{outcome::AcquireOutcome, reporter::Reporter, shown::Shown};
use crate::model::{key::name::Key, token::FencingToken};

/// A span lists at most this many keys, and only counts the rest.
const MAX_SPAN_KEYS: usize = 8;

/// Cheaply checks whether spans may be enabled. Even if they are, the subscriber may still filter out a span.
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

/// Creates the span `tasklock.hold`. `token` is `None` for several keys.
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
    // A try that finds the lock held and a cancelled call are routine, so they do not mark the span as failed.
    if !matches!(outcome, AcquireOutcome::Held | AcquireOutcome::Cancelled) {
        span.record("otel.status_code", "error");
    }
}

/// Creates a span, and catches any panic. `tracing-subscriber` panics if a thread-local's destructor creates a span,
/// which would abort the process.
fn guarded(make: impl FnOnce() -> Span) -> Span {
    catch_unwind(AssertUnwindSafe(make)).unwrap_or_else(|_| Span::none())
}

fn listed<'a>(reporter: &Reporter, keys: impl ExactSizeIterator<Item = &'a Key>) -> String {
    let more = keys.len().saturating_sub(MAX_SPAN_KEYS);
    let shown = keys.take(MAX_SPAN_KEYS).map(|key| Shown { key, redact: reporter.redact }.to_string());
    shown.chain((more > 0).then(|| format!("and {more} more"))).collect::<Vec<_>>().join(", ")
}
