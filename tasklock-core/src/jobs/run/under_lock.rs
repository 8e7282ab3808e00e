//! The phases of a run that hold the lock: `Checking`, `Claiming`, `Running` and `Recording`.

use std::future::{Future, pending};

use tokio::{select, time::Instant};

use super::{CallEvent, Finished, Obstacle, Once, Run, RunPhase, Undone, is_transient_loss};
use crate::{
    driver::shutdown::RunningJob,
    error::{backend_error::BackendError, lock_error::LockError},
    jobs::{
        attempts::{AttemptFailure, Failed, Verdict, attempt},
        job_status::FailureCause,
        status::Start,
        tick::number_of,
        ticks::{Known, Write},
    },
    locker::{guard::Guard, held::Held, lease::Lease, running},
    model::ending::LossReason,
    policy::options::ReleaseMode,
    runtime::mutex::lock,
};

impl Run<'_> {
    pub(super) async fn check<T, E>(&self, guard: Guard, claim: Write) -> RunPhase<T, E> {
        let (ticks, pauses) = match while_held(guard.lease(), self.read_or_create(claim)).await {
            Ok(read) => read,
            Err(error) => return self.leave(guard, self.after_error(error, claim)).await,
        };
        self.seen_ticks.set(ticks.text());
        let is_own = self.know(&ticks) == Known::Done(Some(self.id));
        if !is_own
            && claim == Write::NotSent
            && let Some(ending) = self.ending_if_done(&ticks)
        {
            return self.leave(guard, RunPhase::Ended(ending)).await;
        }
        if pauses.forbids(number_of(self.context.due).unwrap_or(0), self.clock()) {
            if !ticks.exist() {
                // The record is new, and the run that creates it must list the job.
                _ = while_held(guard.lease(), self.job.add_to_index()).await;
            }
            if pauses.present().is_none() {
                (self.context.on_event)(CallEvent::PauseHasEnded);
            }
            return self.leave(guard, RunPhase::Ended(self.ending_in_pause(claim))).await;
        }
        // The shutdown may have begun during the wait for the lock.
        if claim == Write::NotSent && self.would_be_lost_in_drain(guard.driver()) {
            return self.leave(guard, RunPhase::Setback(LockError::ShutDown, claim)).await;
        }
        let next = match while_held(guard.lease(), self.note_start(&ticks, &pauses, claim)).await {
            Ok(Ok(start)) if self.rules.at_most_once => return RunPhase::Claiming(guard, start, claim),
            Ok(Ok(start)) => return RunPhase::Running(guard, start),
            Ok(Err(Obstacle::FreshFailure { run, backoff })) => {
                lock(&self.backed_off).get_or_insert((run, Instant::now())).0 = run;
                RunPhase::Backoff(backoff)
            }
            Ok(Err(Obstacle::Interruptions(error))) => RunPhase::Ended(Err(Undone::Skipped(error))),
            Ok(Err(Obstacle::TooLate)) => RunPhase::Ended(Ok(Once::RunningAt(None))),
            Ok(Err(Obstacle::Zone(wrong))) => RunPhase::Ended(Err(Undone::Lock(wrong.into()))),
            Err(error) => self.after_error(error, claim),
        };
        self.leave(guard, next).await
    }

    pub(super) async fn claim<T, E>(&self, guard: Guard, start: Start, mut claim: Write) -> RunPhase<T, E> {
        debug_assert!(self.rules.at_most_once, "other runs record the tick after the job");
        let known = while_held(guard.lease(), self.add_tick(&mut claim)).await;
        let next = match known {
            Ok(Known::Done(Some(run))) if run == self.id => return RunPhase::Running(guard, start),
            // The mark of the tick is gone, so this run may have recorded the tick itself.
            Ok(Known::Done(None)) if claim == Write::InDoubt => {
                let error = BackendError::fatal("another process has rewritten the record");
                RunPhase::Ended(Err(self.undone(error.into(), claim)))
            }
            Ok(known) => {
                let withdraw =
                    async { Ok(self.write_note("end", || self.job.withdraw(&self.seen_status, &start)).await) };
                _ = while_held(guard.lease(), withdraw).await;
                RunPhase::Ended(self.ending_of(known))
            }
            Err(error) => self.after_error(error, claim),
        };
        self.leave(guard, next).await
    }

    pub(super) async fn run_job<T, E, F: Future<Output = Result<T, Failed<E>>>>(
        &self,
        guard: Guard,
        start: Start,
        job: &mut impl FnMut() -> F,
    ) -> RunPhase<T, E> {
        if let Err(lost) = guard.check() {
            return RunPhase::Setback(lost, if self.rules.at_most_once { Write::InDoubt } else { Write::NotSent });
        }
        let began = Instant::now();
        let no_more_retries = async {
            select! { biased; () = self.context.stop.cancelled() => {}, _ = guard.lost() => {} }
        };
        let warn = |text| self.warn(text);
        let note = |failures| Box::pin(self.note_failed_attempts(&start, failures));
        let is_paused = || Box::pin(self.is_paused());
        let mut result = None;
        let attempts =
            async { result = Some(attempt(job, self.rules.retries, no_more_retries, &warn, note, is_paused).await) };
        let held = {
            let _running = RunningJob::new(guard.driver());
            running::run(Held::Borrowed(&guard), self.lock.body_options(), |_: Lease| attempts).await
        };

        // A panic must reach the caller, even if the lock was lost at the same moment.
        let result = result.filter(|result| held.is_ok() || is_panic(result));
        if let Some(result) = result {
            return RunPhase::Recording(guard, Finished { start, took: began.elapsed(), result });
        }
        let driver = guard.driver().clone();
        let lease = guard.lease().clone();
        drop(guard);
        let lost = held.err().unwrap_or(LockError::ShutDown);
        // Store the failure only after `max_hold`. After any other loss the store may be down, and a start without an
        // end already shows the failure in the status.
        if matches!(lost, LockError::Lost { reason: LossReason::MaxHold, .. }) {
            let verdict = Verdict { cause: FailureCause::MaxHold, is_unfinished: false };
            let released = Box::pin(driver.until_delayed_release(&lease.0));
            _ = Box::pin(self.conclude(&start, began.elapsed(), Some(verdict))).await;
            // The process may exit next, and would leave the lock taken for its ttl.
            if self.lock.body_options().release == ReleaseMode::Await {
                released.await;
            }
        }
        RunPhase::Ended(Err(lost.into()))
    }

    pub(super) async fn record<T, E>(
        &self,
        guard: Guard,
        Finished { start, took, result }: Finished<T, E>,
    ) -> RunPhase<T, E> {
        let failure = result.as_ref().err().map(Failed::verdict);
        let mut concluded = while_held(guard.lease(), self.conclude(&start, took, failure)).await;
        self.leave(guard, ()).await;
        // The job has run, so record the outcome even though the lock is lost.
        if matches!(concluded, Err(LockError::Lost { .. })) {
            concluded = select! {
                biased;
                concluded = self.conclude(&start, took, failure) => concluded,
                () = self.context.stop.cancelled() => Err(BackendError::unknown("this process is stopping").into()),
            };
        }
        RunPhase::Ended(match (result, concluded) {
            (Err(failure), _) => Err(Undone::Job(failure)),
            (Ok(_), Err(error)) if !self.rules.at_most_once => {
                // `ShutDown` would tell the caller that the job has not begun.
                let error = match error {
                    LockError::ShutDown => BackendError::unknown(error.to_string()).into(),
                    error => error,
                };
                Err(error.in_doubt("the job has run, but its tick may not be recorded").into())
            }
            (Ok(value), _) => Ok(Once::Ran(value)),
        })
    }

    /// Releases the lock, and returns `next`. The outcome is certain by now, so a failed release changes nothing.
    async fn leave<N>(&self, guard: Guard, next: N) -> N {
        if guard.is_held() && self.lock.body_options().release == ReleaseMode::Await {
            _ = guard.release().await;
        }
        next
    }

    /// Returns the phase that follows an error under the lock. The failed call has already been retried, so a claim in
    /// doubt gets another attempt only if the lock was lost.
    fn after_error<T, E>(&self, error: LockError, claim: Write) -> RunPhase<T, E> {
        if claim == Write::InDoubt && !is_transient_loss(&error) {
            return RunPhase::Ended(Err(self.undone(error, claim)));
        }
        RunPhase::Setback(error, claim)
    }
}

fn is_panic<T, E>(result: &Result<T, AttemptFailure<E>>) -> bool {
    result.as_ref().is_err_and(|failure| failure.cause == FailureCause::Panic)
}

/// Runs `step`, and cancels it with an error if the lock is lost.
async fn while_held<T>(lease: &Lease, step: impl Future<Output = Result<T, LockError>>) -> Result<T, LockError> {
    let lost = async {
        lease.lost().await;
        match lease.check() {
            Err(lost) => lost,
            Ok(()) => pending().await,
        }
    };
    select! { biased; lost = lost => Err(lost), outcome = step => outcome }
}
