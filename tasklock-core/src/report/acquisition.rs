//! [`Acquisition`]: the events and the span of one call that acquires locks.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tracing::Span;

use super::{observer::Observed, outcome::AcquireOutcome, reporter::Reporter, spans};
use crate::{
    error::lock_error::LockError,
    model::{key::name::Key, token::FencingToken},
    runtime::clock::{Clock, Mono},
};

/// Reports the start and the end of an acquisition. Empty without spans, observers or metrics, so that an uncontended
/// in-memory lock stays cheap.
pub(crate) struct Acquisition<'a>(Option<Box<EndReport<'a>>>);

/// Reports the end of an acquisition when dropped, so that a call has exactly one final event, even if it is cancelled
/// or panics.
struct EndReport<'a> {
    reporter: &'a Reporter,
    keys: &'a [Key],
    clock: Clock,
    /// When the call started. `None` if there was no observer or metrics recorder at that time.
    since: Option<Mono>,
    span: Span,
    outcome: AcquireOutcome,
}

/// The result of an acquisition.
pub(crate) trait AcquisitionResult {
    /// Returns the fencing token, or `None` for several keys.
    fn token(&self) -> Option<FencingToken>;
}

impl<'a> Acquisition<'a> {
    #[inline]
    pub(crate) fn start(reporter: &'a Reporter, clock: &Clock, keys: &'a [Key]) -> Self {
        let is_watched = spans::may_be_enabled() || reporter.audience.is_present();
        Acquisition(is_watched.then(|| EndReport::start(reporter, *clock, keys)))
    }

    /// Runs the call in the span, and reports its result.
    #[inline]
    pub(crate) fn run<T: AcquisitionResult, F: Future<Output = Result<T, LockError>>>(
        mut self,
        mut call: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| match &mut self.0 {
            None => call.as_mut().poll(cx),
            Some(watched) => watched.poll(call.as_mut(), cx),
        })
    }
}

impl<'a> EndReport<'a> {
    fn start(reporter: &'a Reporter, clock: Clock, keys: &'a [Key]) -> Box<Self> {
        let span = spans::acquire(reporter, keys);
        let since = reporter.audience.is_present().then(|| {
            reporter.audience.observe(&Observed::AcquireStarted { keys });
            clock.now()
        });
        Box::new(EndReport { reporter, keys, clock, since, span, outcome: AcquireOutcome::Cancelled })
    }

    #[inline(never)]
    fn poll<T: AcquisitionResult, F: Future<Output = Result<T, LockError>>>(
        &mut self,
        call: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<F::Output> {
        let result = ready!(self.span.in_scope(|| call.poll(cx)));
        self.outcome = result.as_ref().map_or_else(AcquireOutcome::of, |_| AcquireOutcome::Acquired);
        if let Some(token) = result.as_ref().ok().and_then(AcquisitionResult::token) {
            self.span.record("token", token.get());
        }
        Poll::Ready(result)
    }
}

impl Drop for EndReport<'_> {
    fn drop(&mut self) {
        let EndReport { reporter, keys, clock, since, ref span, outcome } = *self;
        spans::ended(span, outcome);
        if let Some(since) = since {
            reporter.audience.observe(&Observed::AcquireEnded { keys, waited: clock.now().since(since), outcome });
        }
    }
}
