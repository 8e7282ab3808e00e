//! Locks that outlive the command: `acquire`, `renew`, `release` and `run --ticket`.

use std::{
    pin::pin,
    sync::OnceLock,
    time::{Duration, Instant},
};

use tasklock::{
    __private::{check_ticket, jobs::RetryRule, park_with_patience},
    LockError, Locker, Ticket, Wait,
    backend::{Applied, BackendError},
    locks::{ParkedLock, ReleaseOutcome, ResumedGuard},
};
use tokio::time::timeout;

use crate::{
    args::{self, Acquire, Ticketed},
    exit::{Failure, HELD, LOST, STORE, USAGE},
    guarded::{OUTAGE_TIMEOUT, acquire, outage_timeout_for, status},
    nesting::{check_parents, is_parent},
    outage::announce,
    output,
    supervisor::{Limits, Link, Outcome},
};

/// The shortest time for which a ticket command retries connecting. Parking after a step also prints nothing for this
/// long, because cron mails each line.
const SHORT_OUTAGE: Duration = Duration::from_secs(10);
/// How long a cancelled `acquire` tries to release its ticket.
const CANCEL_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The lock of the ticket that this process has printed. It outlives the future of `acquire`, which a signal drops.
static PRINTED: OnceLock<ParkedLock> = OnceLock::new();

/// `tasklock acquire`. The ticket is printed first, so that no lock is ever parked under a ticket that nobody has.
pub(crate) async fn acquire_and_park(lock: &Locker, wanted: &Acquire, verbose: bool) -> Result<u8, Failure> {
    let Acquire { key, ttl, name, wait } = wanted;
    let ticket = Ticket::new(*ttl)?;
    check_ticket(lock, &ticket)?;
    check_parents(lock, key, wait.limit()).await?;
    let guard = acquire(lock.key(key).wait(wait.limit()), key, wait).await.map_err(|error| wait.failure(error))?;
    if output::write(&format!("{ticket}\n")).is_err() {
        return Err(Failure::new(1, format!("cannot print the ticket, so {key:?} will be released")));
    }
    _ = PRINTED.set(lock.ticket(key, &ticket));
    guard.park(&ticket, name.clone().unwrap_or_default()).await.inspect_err(|error| {
        if let LockError::Backend(_) = error {
            say!("{key:?} may be parked despite this failure: release the ticket on stdout, or see `tasklock who`");
        }
    })?;
    if verbose {
        say!("parked {key:?}");
    }
    Ok(0)
}

/// Releases the printed ticket after a signal has interrupted `acquire`. The parking continues in the background, and
/// could otherwise complete after the calling script has cleaned up.
pub(crate) async fn release_printed(verbose: bool) {
    let Some(parked) = PRINTED.get() else { return };
    if verbose {
        say!("releasing the ticket after a signal");
    }
    if !matches!(timeout(CANCEL_RELEASE_TIMEOUT, parked.release()).await, Ok(Ok(_))) {
        say!("the lock may be parked despite the signal: release the ticket on stdout, or see `tasklock who`");
    }
}

/// `tasklock renew`.
pub(crate) async fn renew(lock: &Locker, Ticketed { key, ticket, wait }: &Ticketed) -> Result<u8, Failure> {
    let parked = parked(lock, key, ticket, *wait).await?;
    let renewed = retry(parked, *wait, |_| true, async |parked| parked.renew().await).await;
    renewed.map_err(|error| failure(error, |text| Failure::new(HELD, text)))?;
    Ok(0)
}

/// `tasklock release`. An ended ticket is no failure, so that a step that cleans up can always run.
pub(crate) async fn release(lock: &Locker, Ticketed { key, ticket, wait }: &Ticketed) -> Result<u8, Failure> {
    let parked = parked(lock, key, ticket, *wait).await?;
    let released = retry(parked, *wait, |_| true, async |parked| parked.release().await).await;
    let advice = match released.as_ref().err().and_then(LockError::holder) {
        Some(holder) if is_parent(holder) => {
            "that command has started this one, so release the ticket after `run --ticket` has ended"
        }
        _ => "that process may park the lock again, so retry `release` with a --wait long enough for it to finish",
    };
    let in_use = |text| Failure::new(HELD, text).followed_by(advice);
    if released.map_err(|error| failure(error, in_use))? == ReleaseOutcome::AlreadyLost {
        say!("the ticket for {key:?} had already ended, or belongs to another key or store: nothing was released");
    }
    Ok(0)
}

/// `tasklock run --ticket`.
pub(crate) async fn run(
    lock: &Locker,
    run: &args::Run,
    ticket: &str,
    link: &Link,
    verbose: bool,
) -> Result<u8, Failure> {
    let wait = run.wait.wait.filter(|_| !run.wait.r#try);
    let parked = parked(lock, &run.key, ticket, wait).await?.ttl(Limits::of(&run.guarded).ttl);
    // After an unknown outcome, a retry could only wait for its own lease.
    let had_no_effect = |error: &BackendError| error.applied() == Applied::No;
    let resumed = retry(parked, wait, had_no_effect, async |parked| parked.resume().await).await;
    let guard = resumed.map_err(|error| failure(error, |text| run.wait.conflict(text)))?;
    if verbose {
        say!("resumed {:?} with token {}", run.key, guard.fencing_token());
    }
    let ran = link.run(&run.guarded, guard.lease(), None).await;
    let parked_again = park_again(guard, &run.key).await;
    let is_lost = matches!(ran, Ok(Outcome::Lost));
    let status = ran.map_or_else(Failure::report, |outcome| status(outcome, link));
    let key = &run.key;
    let failure = match parked_again.map_err(Failure::from) {
        // Status 79 would tell the script that no lock is left to release.
        Ok(()) if is_lost => {
            return Err(Failure::new(STORE, format!("the store answers again, and {key:?} is parked again")));
        }
        Ok(()) => return Ok(status),
        Err(failure) => failure,
    };
    let verdict = if failure.code == LOST { "is not" } else { "may not be" };
    say!("{key:?} {verdict} parked again: {}", failure.message.unwrap_or_default());
    // Fail even if the command succeeded, so that the next step does not assume that the lock is still parked.
    Ok(if status == 0 { failure.code } else { status })
}

/// Parks the lock again after the command. Retries for the rest of the lease, because the ticket ends when the lease
/// expires. After a signal, the supervisor drops this future.
async fn park_again(guard: ResumedGuard, key: &str) -> Result<(), LockError> {
    let outage_timeout = guard.remaining().min(OUTAGE_TIMEOUT);
    let mut parking = pin!(park_with_patience(guard, outage_timeout));
    if let Ok(outcome) = timeout(SHORT_OUTAGE, &mut parking).await {
        return outcome;
    }
    if let Some(left) = outage_timeout.checked_sub(SHORT_OUTAGE) {
        say!("{key:?} is not parked yet, because the store is failing; retrying for up to {}s", left.as_secs() + 1);
    }
    parking.await
}

/// Returns how long a command with a ticket waits for a store that fails. A parked lock waits for its next step, so a
/// short outage does not fail that step even without `--wait`.
pub(crate) fn outage_timeout(wait: Option<Wait>) -> Duration {
    wait.map_or(Duration::ZERO, outage_timeout_for).max(SHORT_OUTAGE)
}

/// Repeats a call during an outage, until `--wait` is over.
async fn retry<T>(
    mut parked: ParkedLock,
    wait: Option<Wait>,
    may_repeat: fn(&BackendError) -> bool,
    call: impl AsyncFn(&ParkedLock) -> Result<T, LockError>,
) -> Result<T, LockError> {
    let start = Instant::now();
    let wait = wait.unwrap_or(Wait::Try);
    let mut retries = RetryRule::fail_fast().for_outage(outage_timeout_for(wait)).announcing(&announce);
    loop {
        let outcome = call(&parked).await;
        let is_over = matches!(wait, Wait::For(wait) if start.elapsed() >= wait);
        match outcome {
            Err(LockError::Backend(error)) if may_repeat(&error) && !is_over => {
                retries.back_off_or_fail(error.into()).await?
            }
            outcome => return outcome,
        }
        if let Wait::For(wait) = wait {
            parked = parked.wait(wait.saturating_sub(start.elapsed()));
        }
    }
}

async fn parked(lock: &Locker, key: &str, ticket: &str, wait: Option<Wait>) -> Result<ParkedLock, Failure> {
    let wait = wait.unwrap_or(Wait::Try);
    check_parents(lock, key, wait).await.map_err(|_| {
        let problem = format!("{key:?} is held by the command that started this one, and would never be free");
        Failure::new(USAGE, problem).followed_by("use or release the ticket after that command has ended")
    })?;
    // A ticket that has passed through a file may end with a line break.
    let ticket = ticket.trim().parse::<Ticket>().map_err(LockError::from)?;
    Ok(lock.ticket(key, &ticket).take_over(true).wait(wait))
}

fn failure(error: LockError, in_use: impl FnOnce(String) -> Failure) -> Failure {
    match error.holder().filter(|_| error.is_contended()) {
        Some(holder) => in_use(format!(
            "the ticket is in use by process {} on {}: {error}",
            holder.owner.pid(),
            holder.owner.host()
        )),
        None => error.into(),
    }
}
