//! Calls the user's job, and retries it after a failure.

use std::{
    any::Any,
    future::{Future, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
    time::Duration,
};

use tokio::{join, select, time::sleep};

use super::{job_status::FailureCause, retry_rule::Warn};
use crate::policy::retry::RetryPolicy;

/// The backoff between attempts, for the option `retries`.
const BACKOFF: RetryPolicy =
    RetryPolicy::exponential(Duration::from_secs(1), Duration::from_secs(60)).factor(2.0).jitter(0.1);

/// The error of a job.
#[derive(Debug)]
pub struct Failed<E> {
    /// The error that the caller receives.
    pub error: E,
    /// The cause that is stored in the job's status.
    pub cause: FailureCause,
    /// The message for the log.
    pub text: String,
    /// If set, the reason why the job must not be retried.
    pub obstacle: Option<&'static str>,
    /// Whether the job has not come to its own end, so that a schedule that starts later resumes its tick.
    pub is_unfinished: bool,
}

/// What the status keeps of a [`Failed`] run.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Verdict {
    pub(super) cause: FailureCause,
    pub(super) is_unfinished: bool,
}

impl<E> Failed<E> {
    /// Creates the error, with the text of its cause.
    pub fn new(error: E, cause: FailureCause) -> Self {
        Failed {
            error,
            cause,
            text: cause.to_string(),
            obstacle: None,
            is_unfinished: cause == FailureCause::Interrupted,
        }
    }

    /// Replaces the error for the caller.
    pub fn map<F>(self, map: impl FnOnce(E) -> F) -> Failed<F> {
        let Failed { error, cause, text, obstacle, is_unfinished } = self;
        Failed { error: map(error), cause, text, obstacle, is_unfinished }
    }

    pub(super) fn verdict(&self) -> Verdict {
        Verdict { cause: self.cause, is_unfinished: self.is_unfinished }
    }
}

/// A failed attempt: `Ok` holds the job's error, and `Err` its panic payload.
pub(super) type AttemptFailure<E> = Failed<Result<E, Box<dyn Any + Send>>>;

/// Calls `job` until it succeeds, at most `retries` more times. No attempt begins after `end`, after an interrupted
/// one, or if the job `is_paused`. During each backoff, `note` stores the number of failed attempts.
pub(super) async fn attempt<T, E, F: Future<Output = Result<T, Failed<E>>>, N: Future, P: Future<Output = bool>>(
    job: &mut impl FnMut() -> F,
    retries: u32,
    end: impl Future<Output = ()>,
    warn: Warn<'_>,
    note: impl Fn(u32) -> N + Sync,
    is_paused: impl Fn() -> P + Sync,
) -> Result<T, AttemptFailure<E>> {
    let mut end = pin!(end);
    let mut failures = 0;
    loop {
        let failure = match caught(async { job().await }).await {
            Ok(result) => return Ok(result),
            Err(failure) if failures == retries || failure.cause == FailureCause::Interrupted => return Err(failure),
            Err(failure) => failure,
        };
        if let Some(obstacle) = failure.obstacle {
            warn(format!("the job failed, and this process does not retry it, because {obstacle}"));
            return Err(failure);
        }
        failures += 1;
        let backoff = BACKOFF.backoff(failures);
        let text = format!("the job failed; retry {failures} of {retries} is due in {backoff:.1?}: {}", failure.text);
        let backoff = async {
            warn(text);
            join!(sleep(backoff), async { _ = note(failures).await });
            let is_paused = is_paused().await;
            if is_paused {
                warn("this process does not retry the job, because it is paused".to_owned());
            }
            is_paused
        };
        let is_over = select! { biased; () = &mut end => true, is_paused = backoff => is_paused };
        if is_over {
            return Err(failure);
        }
    }
}

/// Runs `job`, and turns a panic into a failure, so that the status shows it. An uncaught panic would end the schedule
/// in one instance after another.
async fn caught<T, E>(job: impl Future<Output = Result<T, Failed<E>>>) -> Result<T, AttemptFailure<E>> {
    let mut job = pin!(job);
    poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| job.as_mut().poll(cx))) {
        Ok(polled) => polled.map_err(|failed| failed.map(Ok)),
        Err(panic) => Poll::Ready(Err(Failed::new(Err(panic), FailureCause::Panic))),
    })
    .await
}
