//! A *contender* is a worker that keeps using locks, permits, a leader and a job. Each key has a journal.
//!
//! A journal has only moments at which the lease was certainly valid: the holder reads the clock, and then finds its lease held. So an
//! overlap in a journal is never a false alarm, however late a process runs.

use std::{
    future::pending,
    process,
    time::{Duration, UNIX_EPOCH},
};

use tasklock::{FencingToken, Lease, LockError, Locker, backend::Mono, locks::Term};
use tokio::time::sleep;

use super::{Journal, jobs::Job, journal::now, program::Failure};
use crate::Random;

/// The key of the semaphore.
pub const SEMAPHORE: &str = "permits";
/// The number of its permits.
pub const PERMITS: u32 = 2;
/// The key of the job, which runs at most once for each second.
pub const JOB: &str = "job";
/// The key that changes hands many times in a second.
pub const SHORT_KEY: &str = "short";
/// The keys that a holder keeps for up to one and a half ttls. In a Redis Cluster, each one has a master of its own.
pub const LONG_KEYS: [&str; 3] = ["long-a", "long-b", "long-c"];

const SHORT: Duration = Duration::from_millis(20);
const LONG: Duration = Duration::from_secs(9);
/// The pause between two locks of one task.
const PAUSE: Duration = Duration::from_millis(100);
/// How often a holder checks its lease.
const CHECK: Duration = Duration::from_millis(10);

/// The key that only this process uses. Its journal shows when the store served the process.
#[must_use]
pub fn own_key(pid: u32) -> String {
    format!("own-{pid}")
}

/// One task of a contender.
pub(super) struct Activity {
    pub(super) key: String,
    kind: Kind,
}

enum Kind {
    /// A lock that is held for up to this time.
    Lock(Duration),
    Permit,
    Leader,
    Job,
}

impl Activity {
    /// Returns all activities that the store supports.
    pub(super) async fn all_of(lock: &Locker) -> Vec<Self> {
        let activity = |key: &str, kind| Activity { key: key.to_owned(), kind };
        let mut all =
            vec![activity(&own_key(process::id()), Kind::Lock(Duration::ZERO)), activity("leader", Kind::Leader)];
        // Two tasks of one process also hand the lock to each other.
        all.extend([SHORT_KEY; 2].map(|key| activity(key, Kind::Lock(SHORT))));
        all.extend(LONG_KEYS.map(|key| activity(key, Kind::Lock(LONG))));
        if lock.capabilities().permits {
            all.push(activity(SEMAPHORE, Kind::Permit));
        }
        if !matches!(lock.value(JOB).get().await, Err(LockError::Unsupported { .. })) {
            all.push(activity(JOB, Kind::Job));
        }
        all
    }

    /// Ends only with a permanent error, which no fault of the network or of a node may cause.
    pub(super) async fn run(self, lock: Locker, journal: Journal) -> Result<(), Failure> {
        let mut random = Random::new(now().as_nanos());
        let mut up_to = |longest: Duration| longest * random.next(1000) as u32 / 1000;
        loop {
            let (acquired, longest) = match self.kind {
                Kind::Lock(longest) => (lock.acquire(&self.key).await, longest),
                Kind::Permit => (lock.semaphore(&self.key, PERMITS).acquire().await, LONG),
                Kind::Leader => {
                    let work = |term: Term| {
                        let (journal, time) = (&journal, up_to(LONG));
                        async move { hold(&term, journal, time).await }
                    };
                    return Ok(lock.leader(&self.key).until(pending::<()>()).run(work).await?);
                }
                Kind::Job => return run_jobs(&lock, journal, up_to).await,
            };
            match acquired {
                Ok(guard) => hold(&guard, &journal, up_to(longest)).await,
                Err(error) if error.is_retryable() => {}
                Err(error) => return Err(format!("{}: {error}", self.key).into()),
            }
            sleep(PAUSE).await;
        }
    }
}

/// Runs the job for each second. A random delay gives each process its chance to be the first.
async fn run_jobs(lock: &Locker, journal: Journal, mut up_to: impl FnMut(Duration) -> Duration) -> Result<(), Failure> {
    let job = Job { key: JOB, journal, at_most_once: true, hangs: false };
    loop {
        let time = UNIX_EPOCH.elapsed()?;
        let tick = time.as_secs() + 1;
        sleep(Duration::from_secs(tick) - time + up_to(3 * PAUSE)).await;
        // A tick whose record is in doubt fails for good, by design.
        match job.run(lock, tick).await {
            Err(error) if !error.is::<LockError>() => return Err(error),
            _ => {}
        }
    }
}

/// Relies on the lease for this time, or until it is lost.
async fn hold(lease: &Lease, journal: &Journal, time: Duration) {
    let valid_now = || {
        // The time comes first, so that a pause cannot move it beyond the lease.
        let now = now();
        lease.is_held().then_some(now)
    };
    let Some(start) = valid_now() else { return };
    journal.note("enter", lease.fencing_token(), start).expect("a journal");
    let mut inside = Inside { journal, token: lease.fencing_token(), last_valid: start };
    while inside.last_valid.since(start) < time {
        sleep(CHECK).await;
        let Some(moment) = valid_now() else { return };
        inside.last_valid = moment;
    }
}

/// Records the exit also if the holder is cancelled, as a leader is.
struct Inside<'a> {
    journal: &'a Journal,
    token: FencingToken,
    last_valid: Mono,
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        self.journal.note("leave", self.token, self.last_valid).expect("a journal");
    }
}
