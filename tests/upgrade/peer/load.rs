//! Tasks that take turns on one lock.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    process,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use tasklock::{Guard, Locker, Ttl};
use tokio::{task::JoinSet, time::sleep};

use crate::{
    Failure,
    commands::{TTL, runs},
};

/// The time that a task holds the lock at least.
const HOLD: Duration = Duration::from_millis(1);

/// Tasks that acquire the lock `load` again and again, and record each round in a journal. After each round, a task
/// waits until another process has had the lock.
///
/// A task that counts also adds one to the value of the key, and runs the job `job` with that number as its tick.
pub(crate) struct Load {
    shared: Arc<Shared>,
    tasks: JoinSet<Result<(), Failure>>,
}

struct Shared {
    lock: Locker,
    journal: String,
    counts: bool,
    rounds: AtomicU64,
    stops: AtomicBool,
}

impl Load {
    pub(crate) fn start(lock: &Locker, tasks: usize, journal: &str, counts: bool) -> Self {
        let (lock, journal) = (lock.clone(), journal.to_owned());
        let shared = Arc::new(Shared { lock, journal, counts, rounds: 0.into(), stops: false.into() });
        // The first error can cause errors in other processes, so it is printed at once.
        let task = |shared: Arc<Shared>| async { shared.work().await.inspect_err(|error| eprintln!("load: {error}")) };
        Load { tasks: (0..tasks).map(|_| task(shared.clone())).collect(), shared }
    }

    /// The number of finished rounds, or the error of a task.
    pub(crate) fn rounds(&mut self) -> Result<u64, Failure> {
        if let Some(ended) = self.tasks.try_join_next() {
            ended??;
        }
        Ok(self.shared.rounds.load(SeqCst))
    }

    pub(crate) async fn stop(mut self) -> Result<u64, Failure> {
        self.shared.stops.store(true, SeqCst);
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        self.rounds()
    }
}

impl Shared {
    async fn work(self: Arc<Self>) -> Result<(), Failure> {
        while !self.stops.load(SeqCst) {
            let guard = self.lock.acquire("load").await?;
            // In the first release, a waiter starts with a lease of 1 s. A round on a busy machine can take longer.
            match guard.extend(TTL).await {
                Err(error) if error.is_retryable() => {
                    eprintln!("before the round: {error}");
                    continue;
                }
                extended => extended?,
            }
            self.record("enter", &guard)?;
            if self.counts {
                self.count(&guard).await?;
            }
            sleep(HOLD).await;
            self.record("leave", &guard)?;
            guard.check()?;
            guard.release().await?;
            self.rounds.fetch_add(1, SeqCst);
            // Otherwise a process that polls might never find the lock free.
            while self.was_last()? && !self.stops.load(SeqCst) {
                sleep(HOLD).await;
            }
        }
        Ok(())
    }

    async fn count(&self, guard: &Guard) -> Result<(), Failure> {
        let last: u64 = self.lock.value("load").get().await?.as_deref().unwrap_or("0").parse()?;
        guard.set_value((last + 1).to_string(), Ttl::Never).await?;
        if last > 0 && runs(&self.lock, "job", last).await? {
            return Err(format!("tick {last} ran twice").into());
        }
        if !runs(&self.lock, "job", last + 1).await? {
            return Err(format!("tick {} was skipped", last + 1).into());
        }
        Ok(())
    }

    /// Whether this process has written the last line of the journal.
    fn was_last(&self) -> io::Result<bool> {
        let journal = fs::read_to_string(&self.journal)?;
        Ok(journal.lines().last().is_some_and(|line| line.contains(&format!(" {} ", process::id()))))
    }

    /// Writes a line of `tasklock_tests::processes::Journal`.
    fn record(&self, event: &str, guard: &Guard) -> io::Result<()> {
        let line = format!("{event} {} {}\n", process::id(), guard.fencing_token());
        OpenOptions::new().append(true).create(true).open(&self.journal)?.write_all(line.as_bytes())
    }
}
