//! Runs a command under a lock: `run` and `leader`, and the command of a job.

use std::{
    future::pending,
    time::{Duration, SystemTime},
};

use nix::sys::signal::Signal;
use tasklock::{__private::jobs::Persistence, Lease, LockError, Locker, LossReason, Ttl, Wait};
use tokio::{select, time::sleep};

use crate::{
    args::{self, Guarded, OnLost},
    child::Child,
    exit::{Failure, LOST, TOO_LONG, USAGE},
    nesting::{check_parents, must_not_wait, never_free},
    store::retry,
};

/// The ttl of a lock, unless the command line or the address has another one.
const TTL: Duration = Duration::from_secs(30);
/// The command must have ended before the store grants the lock again.
const MARGIN: Duration = Duration::from_millis(200);
/// How long a command waits for a store that fails.
pub(crate) const PATIENCE: Duration = Duration::from_secs(3600);
/// How often a lease is checked that has little time left.
const LOOK: Duration = Duration::from_millis(20);

/// `tasklock run`.
pub(crate) async fn run(lock: &Locker, run: &args::Run, verbose: bool) -> Result<u8, Failure> {
    let wait = run.wait.limit();
    let (key, is_nested) = match run.permits {
        Some(permits) => (lock.semaphore(&run.key, permits), must_not_wait(lock, &run.key, wait, run.permits).await),
        None if run.shared => (lock.rw(&run.key).reader(), must_not_wait(lock, &run.key, wait, None).await),
        None => (lock.key(&run.key), check_parents(lock, &run.key, wait).await.map(|()| false)?),
    };
    let key = key.ttl(run.guarded.checked_ttl()?).wait(if is_nested { Wait::Try } else { wait }).take_over(true);
    let failure = |error: LockError| match error.is_contended() {
        true if is_nested => never_free(&run.key),
        true => run.wait.conflict(error),
        false => error.into(),
    };
    let warn = |text| say!("warning: {:?}: {text}", run.key);
    let mut persistence = Persistence::new(false, &warn);
    let acquire = async || persistence.acquire(&key).await.map_err(failure);
    let guard = retry(run.wait.patience(), acquire).await?;
    if verbose {
        say!("has {:?} with token {}", run.key, guard.fencing_token());
    }
    Ok(run.guarded.run(guard.lease(), None).await?.unwrap_or(LOST))
}

/// `tasklock leader`.
pub(crate) async fn lead(lock: &Locker, leader: &args::Leader, verbose: bool) -> Result<u8, Failure> {
    let ttl = leader.guarded.checked_ttl()?;
    check_parents(lock, &leader.key, Wait::Forever).await?;
    let key = lock.key(&leader.key).ttl(ttl).wait(Wait::Forever).warn_after(Duration::MAX);
    let warn = |text| say!("warning: {:?}: {text}", leader.key);
    let mut persistence = Persistence::new(false, &warn);
    let run = async || {
        let guard = persistence.acquire(&key).await?;
        if verbose {
            say!("leads {:?} with token {}", leader.key, guard.fencing_token());
        }
        leader.guarded.run(guard.lease(), None).await?.ok_or_else(Failure::lost)
    };
    retry(Duration::MAX, run).await
}

impl args::Wait {
    /// A command that may wait for the lock also waits for a store that fails.
    pub(crate) fn patience(&self) -> Duration {
        match self.limit() {
            Wait::Try => Duration::ZERO,
            Wait::For(time) => time,
            Wait::Forever => PATIENCE,
        }
    }

    pub(crate) fn limit(&self) -> Wait {
        if self.r#try { Wait::Try } else { self.wait.unwrap_or(Wait::Forever) }
    }

    pub(crate) fn conflict(&self, message: impl std::fmt::Display) -> Failure {
        let code = self.conflict_exit_code;
        if self.quiet { Failure::silent(code) } else { Failure::new(code, message) }
    }
}

impl Guarded {
    pub(crate) fn checked_ttl(&self) -> Result<Ttl, Failure> {
        let (ttl, grace) = (self.ttl(), self.grace());
        if let Some(ttl) = ttl.duration().filter(|ttl| self.on_lost == OnLost::Term && grace > *ttl / 2) {
            let problem =
                format!("--grace {grace:?} is more than half of the ttl of {ttl:?}, which leaves no time for renewals");
            return Err(Failure::new(USAGE, problem));
        }
        Ok(ttl)
    }

    fn ttl(&self) -> Ttl {
        self.ttl.unwrap_or(Ttl::For(TTL))
    }

    fn grace(&self) -> Duration {
        self.grace.unwrap_or_else(|| self.ttl().duration().unwrap_or(TTL).min(TTL) / 3)
    }

    /// Runs the command, and returns its exit status. If the lock is about to be lost, ends the command before another command can
    /// have the lock, and returns `None`.
    pub(crate) async fn run(&self, lease: &Lease, tick: Option<SystemTime>) -> Result<Option<u8>, Failure> {
        let mut child = Child::start(self, lease, tick)?;
        let grace = self.time_to_end();
        let must_end = async {
            nearly_lost(lease, grace).await;
            if self.on_lost == OnLost::Keep {
                say!("lost {:?}, and the command continues", lease.key().name());
                pending::<()>().await;
            }
        };
        select! {
            status = child.wait() => return status.map(Some),
            () = must_end => {}
            () = sleep(self.max_hold.unwrap_or_default()), if self.max_hold.is_some() => {
                say!("the command of {:?} has reached --max-hold, and is ended", lease.key().name());
                let left = if self.on_lost == OnLost::Keep { Duration::MAX } else { lease.remaining() };
                child.end_within(self.grace().min(left.saturating_sub(MARGIN))).await?;
                return Ok(Some(TOO_LONG));
            }
        }
        say!("cannot keep {:?}, and ends the command", lease.key().name());
        let time = match self.on_lost {
            OnLost::Term if lease.is_held() => lease.remaining().saturating_sub(MARGIN),
            // The next command may have begun. Even so, every program should end cleanly.
            OnLost::Term if lease.lost().await == LossReason::Revoked => grace,
            _ => Duration::ZERO,
        };
        child.end_within(time).await?;
        // Otherwise, `once` and `leader` would run the command again.
        Ok(child.is_stopped.then_some(128 + Signal::SIGTERM as u8))
    }

    /// Waits until a lease that was nearly lost is renewed or lost. Returns whether it was renewed.
    pub(crate) async fn recovers(&self, lease: &Lease) -> bool {
        while lease.is_held() && lease.remaining() <= self.time_to_end() {
            sleep(LOOK).await;
        }
        lease.is_held()
    }

    /// How long before the end of its lease the command is ended.
    fn time_to_end(&self) -> Duration {
        if self.on_lost == OnLost::Term { self.grace() } else { MARGIN }
    }
}

/// Waits until the lease has no more than this time left, or is lost.
async fn nearly_lost(lease: &Lease, left: Duration) {
    // If another process has released the lock, the lease lasts for 1 s until its first renewal.
    while lease.is_held() && lease.remaining() <= left {
        sleep(LOOK).await;
    }
    while let Some(time) = lease.remaining().checked_sub(left).filter(|time| !time.is_zero()) {
        select! {
            () = sleep(time) => {} // the lease was probably renewed in the meantime
            _ = lease.ended() => return,
        }
    }
}
