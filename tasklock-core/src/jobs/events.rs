//! The events of jobs. Destructors emit the final events, so these are also reported after a cancellation
//! or a panic.

use std::thread;

use tracing::Level;

use super::warning::Warning;
use crate::{
    driver::driver::Driver,
    kinds::keyed::KeyLock,
    model::key::name::Key,
    report::{
        observer::Observed,
        outcome::JobOutcome,
        reporter::{Mistake, Report},
    },
    runtime::clock::Mono,
};

/// Logs a warning. An overdue tick is also reported to observers and metrics.
pub(super) fn report(lock: &KeyLock, warning: &Warning) {
    log(lock, warning.to_string(), Level::WARN);
    if let (Warning::Overdue { tick, .. }, Ok(locker), Ok((key, _))) = (warning, lock.locker(), lock.wanted()) {
        locker.driver().reporter().audience.observe(&Observed::JobOverdue { key, tick: *tick });
    }
}

pub(crate) fn log(lock: &KeyLock, text: String, level: Level) {
    send(lock, Report::Job { text, level });
}

pub(crate) fn warn_of(lock: &KeyLock, mistake: Mistake) {
    send(lock, Report::Mistake(mistake));
}

fn send(lock: &KeyLock, report: Report) {
    if let (Ok(locker), Ok((key, _))) = (lock.locker(), lock.wanted()) {
        locker.driver().report(key, report);
    }
}

/// Reports `JobStarted` when created, and `JobEnded` when dropped.
pub(super) struct JobCall<'a> {
    driver: &'a Driver,
    key: &'a Key,
    since: Mono,
    outcome: Option<JobOutcome>,
}

impl<'a> JobCall<'a> {
    pub(super) fn start(driver: &'a Driver, key: &'a Key) -> Self {
        driver.reporter().audience.observe(&Observed::JobStarted { key });
        JobCall { driver, key, since: driver.now(), outcome: None }
    }

    pub(super) fn note_success(&self) {
        self.driver.reporter().audience.note_success(self.key);
    }

    pub(super) fn end(mut self, outcome: JobOutcome) {
        self.outcome = Some(outcome);
    }
}

impl Drop for JobCall<'_> {
    fn drop(&mut self) {
        let JobCall { driver, key, since, outcome } = *self;
        let outcome = outcome.unwrap_or(if thread::panicking() { JobOutcome::Failed } else { JobOutcome::Cancelled });
        driver.reporter().audience.observe(&Observed::JobEnded { key, took: driver.now().since(since), outcome });
    }
}
