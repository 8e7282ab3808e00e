//! Locks that outlive the command: `acquire`, `renew`, `release` and `run --ticket`.

use tasklock::{
    __private::check_ticket,
    LockError, Locker, Ticket, Wait,
    locks::{ParkedLock, ReleaseOutcome},
};

use crate::{
    args::{self, Acquire, Ticketed},
    exit::{Failure, HELD, LOST, STORE},
    guarded::{acquire, status},
    nesting::check_parents,
    output,
    supervisor::{Limits, Link, Outcome},
};

/// `tasklock acquire`. The ticket is printed first, so that no lock is ever parked under a ticket that nobody has.
pub(crate) async fn acquire_and_park(lock: &Locker, wanted: &Acquire, verbose: bool) -> Result<u8, Failure> {
    let Acquire { key, ttl, name, wait } = wanted;
    let ticket = Ticket::new(*ttl)?;
    check_ticket(lock, &ticket)?;
    check_parents(lock, key, wait.limit()).await?;
    let guard = acquire(lock.key(key).wait(wait.limit()), key, wait).await.map_err(|error| wait.failure(error))?;
    if output::write(&format!("{ticket}\n")).is_err() {
        return Err(Failure::new(1, format!("cannot print the ticket, so {key:?} is released")));
    }
    guard.park(&ticket, name.clone().unwrap_or_default()).await.inspect_err(|error| {
        if let LockError::Backend(_) = error {
            say!("{key:?} may be parked despite this failure: release the ticket on stdout, or see `tasklock who`");
        }
    })?;
    if verbose {
        say!("has parked {key:?}");
    }
    Ok(0)
}

/// `tasklock renew`.
pub(crate) async fn renew(lock: &Locker, Ticketed { key, ticket }: &Ticketed) -> Result<u8, Failure> {
    parked(lock, key, ticket)?.renew().await.map_err(|error| failure(error, |text| Failure::new(HELD, text)))?;
    Ok(0)
}

/// `tasklock release`. An ended ticket is no failure, so that a step that cleans up can always run.
pub(crate) async fn release(lock: &Locker, Ticketed { key, ticket }: &Ticketed) -> Result<u8, Failure> {
    let released = parked(lock, key, ticket)?.release().await;
    if released.map_err(|error| failure(error, |text| Failure::new(HELD, text)))? == ReleaseOutcome::AlreadyLost {
        say!("the ticket for {key:?} had already ended, or belongs to another key or store: nothing is released");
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
    let wait = run.wait.wait.filter(|_| !run.wait.r#try).unwrap_or(Wait::Try);
    check_parents(lock, &run.key, wait).await?;
    let parked = parked(lock, &run.key, ticket)?.ttl(Limits::of(&run.guarded).ttl).wait(wait);
    let guard = parked.resume().await.map_err(|error| failure(error, |text| run.wait.conflict(text)))?;
    if verbose {
        say!("has resumed {:?} with token {}", run.key, guard.fencing_token());
    }
    let ran = link.run(&run.guarded, guard.lease(), None).await;
    let parked_again = guard.park().await;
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
    // The next step must not take the success of the command for a lock that is still there.
    Ok(if status == 0 { failure.code } else { status })
}

/// A ticket that has passed through a file may end with a line break.
fn parked(lock: &Locker, key: &str, ticket: &str) -> Result<ParkedLock, LockError> {
    Ok(lock.ticket(key, &ticket.trim().parse()?).take_over(true))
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
