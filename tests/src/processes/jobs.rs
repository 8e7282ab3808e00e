//! Periodic jobs and leader election in a worker process.

use std::{
    future::pending,
    time::{Duration, UNIX_EPOCH},
};

use tasklock::{FencingToken, Locker, locks::Once};
use tokio::{sync::watch, time::sleep};

use super::{Journal, account::Account, program::Failure};

/// A job that records each run in a journal.
pub(super) struct Job<'a> {
    pub(super) key: &'a str,
    pub(super) journal: Journal,
    pub(super) at_most_once: bool,
    /// Whether a run never ends.
    pub(super) hangs: bool,
}

impl Job<'_> {
    /// Runs the job for the tick that was due at this second.
    pub(super) async fn run(&self, lock: &Locker, tick: u64) -> Result<(), Failure> {
        let mut job = lock.once(self.key, UNIX_EPOCH + Duration::from_secs(tick));
        if self.at_most_once {
            job = job.at_most_once();
        }
        let work = async {
            self.journal.enter(FencingToken::new(tick))?;
            sleep(if self.hangs { Duration::MAX } else { Duration::from_millis(5) }).await;
            self.journal.leave(FencingToken::new(tick))
        };
        if let Once::Ran(noted) = job.run_result(async { Ok::<_, tasklock::LockError>(work.await) }).await? {
            noted?;
        }
        Ok(())
    }
}

/// Adds to the test's database while this process is the leader, until `ending` is set.
pub(super) async fn lead(
    lock: Locker,
    key: String,
    address: String,
    mut ending: watch::Receiver<bool>,
) -> Result<(), Failure> {
    let work = async |token| -> Result<(), Failure> {
        let mut account = Account::open(&address).await?;
        loop {
            let (fenced, open) = account.read(token).await?;
            account.write(token, fenced + 1, open + 1).await?;
            sleep(Duration::from_millis(1)).await;
        }
    };
    let until = async { _ = ending.wait_for(|ends| *ends).await };
    let campaign = lock.leader(key).until(until).run(async |term| {
        if let Err(error) = work(term.fencing_token()).await {
            eprintln!("{error}");
            pending::<()>().await; // the test then fails, because nothing is written
        }
    });
    Ok(campaign.await?)
}
