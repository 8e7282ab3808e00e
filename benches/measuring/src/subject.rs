//! The interface of everything that locks one of many keys in memory or between processes, and its measurement.

use std::{
    error::Error,
    hint::{self, black_box},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::runtime::{Builder, Runtime};

pub type Failure = Box<dyn Error + Send + Sync>;

/// The number of keys. The uncontended tables use all of them unless they say otherwise.
pub const KEYS: usize = 1024;
/// The number of tasks that contend for the hot key.
pub const TASKS: usize = 64;

/// A lock by key. A slot is the index of a key, so that each subject can store its keys as the type that suits it.
pub trait Subject: Send + Sync + 'static {
    /// Locks the key of `slot`. Dropping the result unlocks the key.
    fn lock(&self, slot: usize) -> impl Future<Output = impl Send> + Send;

    /// Locks the key of `slot` until the result is dropped, also if `lock` runs a whole cycle and holds nothing
    /// afterwards.
    fn occupy(&self, slot: usize) -> impl Future<Output = impl Send> + Send {
        self.lock(slot)
    }
}

/// The settings of a round without contention.
#[derive(Clone, Copy, Debug)]
pub struct Walk {
    pub threads: usize,
    /// The keys of all threads together.
    pub keys: usize,
    /// The cycles of each thread.
    pub cycles: usize,
}

/// A subject with its name, as a trait object. Only whole rounds are called through it, so the loops inside stay
/// monomorphic.
pub trait Entrant {
    fn name(&self) -> &str;

    /// Returns the nanoseconds per lock and unlock, without waiters.
    fn uncontended(&self, walk: Walk) -> Result<f64, Failure>;

    /// Lets all tasks lock one key for this time. The tasks do nothing while they hold it.
    fn contended(&self, runtime: &Runtime, span: Duration) -> Result<Contended, Failure>;
}

/// The result of one round on the hot key.
#[derive(Debug)]
pub struct Contended {
    pub elapsed: Duration,
    /// Nanoseconds from the call to the grant, ascending.
    pub waits: Vec<u64>,
    /// Acquisitions per task.
    pub per_task: Vec<usize>,
}

struct Named<S> {
    name: String,
    subject: Arc<S>,
}

pub fn entrant<S: Subject>(name: impl Into<String>, subject: S) -> Box<dyn Entrant> {
    Box::new(Named { name: name.into(), subject: Arc::new(subject) })
}

impl<S: Subject> Entrant for Named<S> {
    fn name(&self) -> &str {
        &self.name
    }

    fn uncontended(&self, Walk { threads, keys, cycles }: Walk) -> Result<f64, Failure> {
        // Each walker has its own thread and runtime. A shared scheduler could run two tasks on the same thread.
        let started = AtomicUsize::new(0);
        let per_thread = std::thread::scope(|scope| {
            let walkers: Vec<_> = (0..threads)
                .map(|thread| {
                    let started = &started;
                    scope.spawn(move || -> Result<Duration, Failure> {
                        let runtime = Builder::new_current_thread().enable_time().build();
                        // The threads spin instead of sleeping. Threads that are woken on one processor would run one
                        // after the other.
                        started.fetch_add(1, Ordering::AcqRel);
                        while started.load(Ordering::Acquire) < threads {
                            hint::spin_loop();
                        }
                        let walk = walk(self.subject.clone(), slots(keys, thread, threads), cycles);
                        // Spawned, because library code may check the task that it runs in.
                        runtime?.block_on(async { Ok(tokio::spawn(walk).await?) })
                    })
                })
                .collect();
            walkers.into_iter().map(|w| w.join().map_err(|_| "a walker panicked")?).collect::<Result<Vec<_>, _>>()
        })?;
        let total: Duration = per_thread.iter().sum();
        Ok(total.as_nanos() as f64 / (threads * cycles) as f64)
    }

    fn contended(&self, runtime: &Runtime, span: Duration) -> Result<Contended, Failure> {
        runtime.block_on(async {
            let stop = Arc::new(AtomicBool::new(false));
            let arrived = Arc::new(AtomicUsize::new(0));
            // The key is held until all tasks wait for it. Otherwise the first task would have the key for itself while
            // the others start.
            let gate = self.subject.occupy(0).await;
            let tasks: Vec<_> = (0..TASKS)
                .map(|_| tokio::spawn(contend(self.subject.clone(), arrived.clone(), stop.clone())))
                .collect();
            while arrived.load(Ordering::Relaxed) < TASKS {
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            let started = Instant::now();
            drop(gate);
            // The busy workers would delay a timer of tokio.
            let clock = std::thread::spawn({
                let stop = stop.clone();
                move || {
                    std::thread::sleep(span);
                    stop.store(true, Ordering::Relaxed);
                }
            });
            let mut seen = Contended { elapsed: Duration::ZERO, waits: Vec::new(), per_task: Vec::new() };
            let mut each = Vec::with_capacity(TASKS);
            for task in tasks {
                each.push(task.await?);
            }
            seen.elapsed = started.elapsed();
            clock.join().map_err(|_| "the clock panicked")?;
            for waits in each {
                seen.per_task.push(waits.len());
                seen.waits.extend(waits);
            }
            seen.waits.sort_unstable();
            Ok(seen)
        })
    }
}

async fn walk<S: Subject>(subject: Arc<S>, slots: Vec<usize>, cycles: usize) -> Duration {
    let started = Instant::now();
    for slot in slots.iter().cycle().take(cycles) {
        drop(black_box(subject.lock(black_box(*slot)).await));
    }
    started.elapsed()
}

async fn contend<S: Subject>(subject: Arc<S>, arrived: Arc<AtomicUsize>, stop: Arc<AtomicBool>) -> Vec<u64> {
    let mut waits = Vec::with_capacity(16 * 1024);
    arrived.fetch_add(1, Ordering::Relaxed);
    // This wait includes the start of the other tasks, so it is not counted.
    drop(black_box(subject.lock(0).await));
    while !stop.load(Ordering::Relaxed) {
        let requested = Instant::now();
        let guard = black_box(subject.lock(0).await);
        waits.push(requested.elapsed().as_nanos() as u64);
        drop(guard);
    }
    waits
}

/// The keys of one thread: every `threads`-th slot of a fixed shuffle. The processor cannot predict this order.
fn slots(keys: usize, thread: usize, threads: usize) -> Vec<usize> {
    let mut all: Vec<usize> = (0..keys).collect();
    fastrand::Rng::with_seed(1).shuffle(&mut all);
    all.into_iter().skip(thread).step_by(threads).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_no_key() {
        let mut all: Vec<usize> = (0..2).flat_map(|thread| slots(KEYS, thread, 2)).collect();
        all.sort_unstable();
        assert_eq!(all, (0..KEYS).collect::<Vec<_>>());
    }
}
