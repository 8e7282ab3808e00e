//! Runs a command under a lock: `run` and `leader`.

use std::{sync::OnceLock, time::Duration};

use tasklock::{
    __private::jobs::{RetryRule, run_leader},
    Guard, LockError, Locker, OnLost, ReleaseMode, Wait,
    locks::{KeyLock, Term},
};
use tokio_util::sync::CancellationToken;

use crate::{
    args,
    exit::{Failure, LOST, TOO_LONG},
    nesting::{check_parents, deadlock_failure, must_not_wait},
    outage::announce,
    supervisor::{Limits, Link, Outcome},
};

/// How long a command waits for a store that fails.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(3600);

/// `tasklock run`.
pub(crate) async fn run(lock: &Locker, run: &args::Run, link: &Link, verbose: bool) -> Result<u8, Failure> {
    let wait = run.wait.limit();
    let (key, is_nested) = match run.permits {
        Some(permits) => (lock.semaphore(&run.key, permits), must_not_wait(lock, &run.key, wait, run.permits).await),
        None if run.shared => (lock.rw(&run.key).reader(), must_not_wait(lock, &run.key, wait, None).await),
        None => (lock.key(&run.key), check_parents(lock, &run.key, wait).await.map(|()| false)?),
    };
    let key = key.ttl(Limits::of(&run.guarded).ttl).wait(if is_nested { Wait::Try } else { wait });
    let failure = |error: LockError| {
        if is_nested && error.is_contended() { deadlock_failure(&run.key) } else { run.wait.failure(error) }
    };
    let guard = acquire(key, &run.key, &run.wait).await.map_err(failure)?;
    if verbose {
        say!("acquired {:?} with token {}", run.key, guard.fencing_token());
    }
    Ok(status(link.run(&run.guarded, guard.lease(), None).await?, link))
}

/// Acquires a lock, and outlasts an outage for as long as the command may wait.
pub(crate) async fn acquire(lock: KeyLock, key: &str, wait: &args::Wait) -> Result<Guard, LockError> {
    let warn = |text| say!("warning: {key:?}: {text}");
    let mut retries = RetryRule::at_start(&warn).for_outage(wait.outage_timeout()).announcing(&announce);
    retries.acquire(&lock.take_over(true)).await
}

/// `tasklock leader`.
pub(crate) async fn lead(lock: &Locker, leader: &args::Leader, link: &Link, verbose: bool) -> Result<u8, Failure> {
    let ttl = Limits::of(&leader.guarded).ttl;
    check_parents(lock, &leader.key, Wait::Forever).await?;
    let ending = OnceLock::new();
    let has_ended = CancellationToken::new();
    let lead = async |term: Term| {
        if verbose {
            say!("became the leader of {:?} with token {}", leader.key, term.fencing_token());
        }
        match link.run(&leader.guarded, &term, None).await {
            Ok(Outcome::Lost) => link.set_waiting(),
            outcome => {
                _ = ending.set(outcome.map(|outcome| status(outcome, link)));
                has_ended.cancel();
            }
        }
    };
    // The supervisor ends the command in time. The library must wait for that.
    let election = lock.leader(&leader.key).ttl(ttl).grace(Duration::MAX).on_lost(OnLost::Finish);
    let campaign = election.release_mode(ReleaseMode::Background).until(has_ended.cancelled());
    let warn = |text| say!("warning: {:?}: {text}", leader.key);
    run_leader(campaign, RetryRule::at_start(&warn).announcing(&announce), &lead).await?;
    ending.into_inner().unwrap_or_else(|| Err(LockError::ShutDown.into()))
}

pub(crate) fn status(outcome: Outcome, link: &Link) -> u8 {
    match outcome {
        Outcome::Status(status) | Outcome::Stopped(status) => status,
        Outcome::TooLong | Outcome::Outlasted => TOO_LONG,
        Outcome::Lost => LOST,
        Outcome::NotStarted => link.stop_failure().code,
    }
}

/// Returns how long to retry during an outage. A command that may wait for the lock also waits for the store.
pub(crate) fn outage_timeout_for(wait: Wait) -> Duration {
    match wait {
        Wait::Try => Duration::ZERO,
        Wait::For(time) => time,
        Wait::Forever => OUTAGE_TIMEOUT,
    }
}

impl args::Wait {
    pub(crate) fn outage_timeout(&self) -> Duration {
        outage_timeout_for(self.limit())
    }

    pub(crate) fn limit(&self) -> Wait {
        if self.r#try { Wait::Try } else { self.wait.unwrap_or(Wait::Forever) }
    }

    /// The failure of an acquisition.
    pub(crate) fn failure(&self, error: LockError) -> Failure {
        if error.is_contended() { self.conflict(error) } else { error.into() }
    }

    pub(crate) fn conflict(&self, message: impl std::fmt::Display) -> Failure {
        let code = self.conflict_exit_code;
        if self.quiet || code == 0 { Failure::silent(code) } else { Failure::new(code, message) }
    }
}
