//! The commands of the peer. `MODE` is `write`, `read`, or `permit` for one of two permits.
//!
//! | command | effect | answer |
//! |---|---|---|
//! | `take KEY` | acquires the lock | `taken TOKEN` |
//! | `try MODE KEY` | acquires the lock without waiting | `taken TOKEN` or `busy` |
//! | `briefly MODE KEY` | as `try`, with a ttl of 2 s | `taken TOKEN` or `busy` |
//! | `try-all KEY…` | acquires all locks or none, without waiting | `taken` or `busy` |
//! | `wait KEY` | starts an acquisition that must not succeed at once | `waiting`, and later `taken TOKEN` |
//! | `extend KEY` | renews the lease at the store | `extended TOKEN` |
//! | `keep KEY SECONDS` | fails unless the lease always has more than this time left, during three renewals | `kept` |
//! | `drop KEY` | releases one guard | the outcome of the release |
//! | `break KEY` | revokes the lease | `true` if the lock was held |
//! | `lost KEY` | renews the lease, and waits until it is lost | `lost` |
//! | `holder KEY` | inspects the lock | `PID TOKEN` or `free` |
//! | `fill` | inspects many keys at once, so that the client opens all its connections | `filled` |
//! | `waiters KEY` | inspects the lock | the length of the wait queue |
//! | `list BEGIN` | lists the held locks | their keys |
//! | `set KEY TEXT` | sets the value; `TEXT` is the rest of the line | `set` |
//! | `get KEY` | reads the value | the value or `none` |
//! | `swap KEY OLD NEW` | replaces the value if it is `OLD` | `true` or `false` |
//! | `once KEY TICK` | runs a job for the tick | `ran` or `done` |
//! | `begin-job KEY TICK` | starts a job with `at_most_once` | `running` |
//! | `end-job` | lets that job succeed | the result of its call |
//! | `jobs` | lists the jobs | `KEY:TICK:PID` of each last run that has details |
//! | `forget KEY` | deletes all records of the job | `true` if it had ticks |
//! | `fail KEY TICK` | runs a job that fails | `failed` |
//! | `schedule KEY` | runs one tick of a schedule for every second | `ran` |
//! | `status KEY` | reads the status of the job | see `jobs::status` |
//! | `shards KEY SECONDS` | works on two shards with this ttl, until the process ends | the lower token, once it owns both |
//! | `park KEY` | parks the guard for an hour | the ticket |
//! | `end-ticket KEY TICKET` | renews, resumes and releases the parked lock | `ended TOKEN` |
//! | `assign POOL MEMBER…` | fills the pool | `assigned` |
//! | `members POOL` | reads the pool | the sorted members |
//! | `member POOL TENANT` | acquires a member with an affinity, without waiting; `drop POOL` releases it | `MEMBER TOKEN` or `busy` |
//! | `macros` | calls functions with `#[synchronized]` | the keys that they lock |
//! | `load WORK TASKS JOURNAL` | starts a [`Load`]; `WORK` is `lock` or `count` | `started` |
//! | `rounds` | | the number of rounds that the load has finished |
//! | `stop` | stops the load | the number of rounds |

use std::{
    collections::HashMap,
    iter,
    pin::pin,
    time::{Duration, UNIX_EPOCH},
};

use tasklock::{Guard, LockError, Locker, Ttl, When, locks::Once};
use tokio::{
    sync::oneshot,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

use crate::{Failure, load::Load, macros};

/// `wait` fails if the lock is granted within this time.
const AT_ONCE: Duration = Duration::from_millis(100);
pub(crate) const TTL: Duration = Duration::from_secs(30);

pub(crate) struct Peer {
    lock: Locker,
    guards: HashMap<String, Vec<Guard>>,
    load: Option<Load>,
    job: Option<RunningJob>,
}

struct RunningJob {
    /// The job ends when this is dropped.
    end: oneshot::Sender<()>,
    call: JoinHandle<Result<Once<()>, LockError>>,
}

impl Peer {
    pub(crate) fn new(lock: Locker) -> Self {
        Peer { lock, guards: HashMap::new(), load: None, job: None }
    }

    pub(crate) async fn obey(&mut self, line: &str) -> Result<String, Failure> {
        let lock = self.lock.clone();
        Ok(match line.split(' ').collect::<Vec<_>>()[..] {
            ["take", key] => self.keep(key, lock.acquire(key).await?),
            [verb @ ("try" | "briefly"), mode, key] => {
                let wanted = match mode {
                    "write" => lock.key(key),
                    "read" => lock.rw(key).reader(),
                    "permit" => lock.semaphore(key, 2),
                    _ => return Err("unknown mode".into()),
                };
                let wanted = if verb == "try" { wanted } else { wanted.ttl(Duration::from_secs(2)) };
                let guard = if_free(wanted.wait(Duration::ZERO).acquire().await)?;
                guard.map_or("busy".into(), |guard| self.keep(key, guard))
            }
            ["try-all", ref keys @ ..] => {
                match if_free(lock.all(keys.iter().copied()).wait(Duration::ZERO).acquire().await)? {
                    Some(guards) => {
                        for guard in guards {
                            let key = guard.key().name().to_owned();
                            self.keep(&key, guard);
                        }
                        "taken".into()
                    }
                    None => "busy".into(),
                }
            }
            ["wait", key] => {
                let mut acquisition = pin!(lock.acquire(key));
                if let Ok(early) = timeout(AT_ONCE, &mut acquisition).await {
                    return Err(format!("did not wait: {early:?}").into());
                }
                println!("waiting");
                self.keep(key, acquisition.await?)
            }
            ["extend", key] => {
                let guard = self.guard(key)?;
                guard.extend(TTL).await?;
                format!("extended {}", guard.fencing_token())
            }
            ["keep", key, seconds] => {
                watch_lease(self.guard(key)?, Duration::from_secs(seconds.parse()?)).await?;
                "kept".into()
            }
            ["drop", key] => format!("{:?}", self.take_guard(key)?.release().await?),
            ["break", key] => lock.break_lock(key).await?.to_string(),
            ["lost", key] => match self.guard(key)?.extend(TTL).await {
                Ok(()) | Err(LockError::Lost { .. }) => {
                    self.guard(key)?.lost().await;
                    "lost".into()
                }
                Err(error) => return Err(error.into()),
            },
            ["holder", key] => match lock.inspect(key).await?.holder {
                Some(holder) => format!("{} {}", holder.owner.pid(), holder.token.ok_or("no token")?),
                None => "free".into(),
            },
            ["fill"] => {
                let inspect =
                    |(lock, number): (Locker, u32)| async move { lock.inspect(format!("fill:{number}")).await };
                let calls: JoinSet<_> = iter::repeat(lock).zip(0..24).map(inspect).collect();
                calls.join_all().await;
                "filled".into()
            }
            ["waiters", key] => lock.inspect(key).await?.waiters.ok_or("the store does not count waiters")?.to_string(),
            ["list", begin] => {
                let (mut scan, mut keys) = (lock.list(begin), Vec::new());
                while let Some(page) = scan.next().await? {
                    keys.extend(page.iter().map(|(key, _)| key.name().to_owned()));
                }
                keys.sort();
                keys.dedup();
                keys.join(" ")
            }
            ["set", key, ref words @ ..] => {
                lock.value(key).set(words.join(" "), Ttl::For(Duration::from_secs(3600))).await?;
                "set".into()
            }
            ["get", key] => lock.value(key).get().await?.unwrap_or("none".into()),
            ["swap", key, old, new] => {
                lock.value(key).set_if(When::Equal(old.into()), new, Ttl::Never).await?.to_string()
            }
            ["begin-job", key, tick] => {
                self.job = Some(begin_job(&lock, key, tick.parse()?).await?);
                "running".into()
            }
            ["end-job"] => {
                let RunningJob { end, call } = self.job.take().ok_or("no job")?;
                drop(end);
                format!("{:?}", call.await??)
            }
            ["once", key, tick] => if runs(&lock, key, tick.parse()?).await? { "ran" } else { "done" }.into(),
            #[cfg(feature = "release-2")]
            ["jobs"] => {
                let mut jobs = Vec::new();
                for (key, run) in lock.jobs("").await?.into_iter().filter(|(_, run)| run.owner.is_some()) {
                    let (tick, owner) =
                        (run.tick.duration_since(UNIX_EPOCH)?.as_secs(), run.owner.ok_or("no details")?);
                    run.ended.zip(run.took).filter(|_| !run.failed).ok_or("wrong details")?;
                    jobs.push(format!("{}:{tick}:{}", key.name(), owner.pid()));
                }
                jobs.join(" ")
            }
            #[cfg(feature = "release-2")]
            ["forget", key] => lock.job(key).forget_all().await?.to_string(),
            #[cfg(feature = "release-3")]
            ["fail", key, tick] => crate::jobs::fail(&lock, key, tick.parse()?).await?,
            #[cfg(feature = "release-3")]
            ["schedule", key] => crate::jobs::run_one_tick(&lock, key).await?,
            #[cfg(feature = "release-3")]
            ["status", key] => crate::jobs::status(&lock, key).await?,
            #[cfg(feature = "release-3")]
            ["shards", key, ttl] => crate::jobs::own_shards(&lock, key, Duration::from_secs(ttl.parse()?)).await?,
            #[cfg(feature = "release-14")]
            ["pause", key, note] => lock.job(key).pause(note).await.map(|_| "paused")?.into(),
            #[cfg(feature = "release-14")]
            ["unpause", key] => lock.job(key).unpause().await?.to_string(),
            #[cfg(feature = "release-14")]
            ["past", key] => crate::jobs::pauses_and_past_runs(&lock, key).await?,
            #[cfg(feature = "release-6")]
            ["park", key] => {
                let ticket = tasklock::Ticket::new(Duration::from_secs(3600))?;
                self.take_guard(key)?.park(&ticket, "a message").await?;
                ticket.to_string()
            }
            #[cfg(feature = "release-6")]
            ["end-ticket", key, ticket] => {
                let parked = lock.ticket(key, &ticket.parse()?);
                parked.renew().await?;
                let guard = parked.resume().await?;
                let answer = format!("ended {}", guard.fencing_token());
                guard.release().await?;
                answer
            }
            ["assign", pool, ref members @ ..] => {
                lock.pool(pool).assign(members).await?;
                "assigned".into()
            }
            ["members", pool] => {
                let mut members = lock.pool(pool).members().await?;
                members.sort();
                members.join(" ")
            }
            ["member", pool, tenant] => {
                match if_free(lock.pool(pool).affinity(tenant).wait(Duration::ZERO).acquire().await)? {
                    Some(guard) => {
                        let answer = format!("{} {}", guard.member(), guard.fencing_token());
                        self.keep(pool, guard.into_guard());
                        answer
                    }
                    None => "busy".into(),
                }
            }
            ["macros"] => macros::keys().await?.join(" "),
            ["load", work @ ("lock" | "count"), tasks, journal] => {
                self.load = Some(Load::start(&lock, tasks.parse()?, journal, work == "count"));
                "started".into()
            }
            ["rounds"] => self.load.as_mut().ok_or("no load")?.rounds()?.to_string(),
            ["stop"] => self.load.take().ok_or("no load")?.stop().await?.to_string(),
            _ => return Err("unknown command".into()),
        })
    }

    fn keep(&mut self, key: &str, guard: Guard) -> String {
        let answer = format!("taken {}", guard.fencing_token());
        self.guards.entry(key.to_owned()).or_default().push(guard);
        answer
    }

    fn take_guard(&mut self, key: &str) -> Result<Guard, Failure> {
        Ok(self.guards.get_mut(key).and_then(Vec::pop).ok_or("no such guard")?)
    }

    fn guard(&self, key: &str) -> Result<&Guard, Failure> {
        Ok(self.guards.get(key).and_then(|guards| guards.last()).ok_or("no such guard")?)
    }
}

/// Returns whether this call has run the job for the tick.
pub(crate) async fn runs(lock: &Locker, key: &str, tick: u64) -> Result<bool, LockError> {
    Ok(lock.once(key, UNIX_EPOCH + Duration::from_secs(tick)).run(async {}).await? == Once::Ran(()))
}

async fn watch_lease(guard: &Guard, margin: Duration) -> Result<(), Failure> {
    let start = Instant::now();
    while start.elapsed() < TTL * 3 / 2 {
        if guard.remaining() <= margin {
            return Err(format!("the lease has {:?} left after {:?}", guard.remaining(), start.elapsed()).into());
        }
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

async fn begin_job(lock: &Locker, key: &str, tick: u64) -> Result<RunningJob, Failure> {
    let (begin, begun) = oneshot::channel();
    let (end, ended) = oneshot::channel();
    let once = lock.once(key, UNIX_EPOCH + Duration::from_secs(tick)).at_most_once();
    let job = async {
        _ = begin.send(());
        _ = ended.await;
    };
    let call = tokio::spawn(async move { once.run(job).await });
    begun.await?;
    Ok(RunningJob { end, call })
}

/// Turns a held lock into `None`. The releases have no common name for a try that does so.
fn if_free<T>(result: Result<T, tasklock::LockError>) -> Result<Option<T>, tasklock::LockError> {
    match result {
        Err(tasklock::LockError::Held { .. }) => Ok(None),
        result => result.map(Some),
    }
}
