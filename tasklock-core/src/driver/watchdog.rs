//! The watchdog: one plain thread for the whole process, which notices timers that tokio does not fire.
//!
//! In an idle runtime, one worker waits for timers and sockets. If that worker then runs a task that blocks, the other
//! workers go on sleeping, and no lease is renewed. Only a thread outside the runtime can wake them.

use std::{
    sync::{
        Arc, LazyLock, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
    thread::{self, Thread},
};

use crate::runtime::{
    clock::{Clock, Mono},
    mutex::lock,
};

pub(super) trait Watched: Send + Sync {
    /// Runs on the watchdog's thread. Returns the time of the next check, at the latest.
    fn check(self: Arc<Self>, now: Mono) -> Mono;
}

static WATCHED: Mutex<Vec<Weak<dyn Watched>>> = Mutex::new(Vec::new());
static WAKES_AT: AtomicU64 = AtomicU64::new(Mono::NEVER.as_nanos());
static THREAD: LazyLock<Option<Thread>> = LazyLock::new(|| {
    let spawned = thread::Builder::new().name("tasklock-watch".to_owned()).spawn(run).inspect_err(|error| {
        tracing::warn!(target: "tasklock", "cannot start the watchdog thread, so one blocked worker can stop all renewals: {error}");
    });
    spawned.ok().map(|running| running.thread().clone())
});

/// Watches this value until it is dropped.
pub(super) fn watch(watched: Weak<dyn Watched>) {
    let mut all = lock(&WATCHED);
    if all.len() == all.capacity() {
        all.retain(|watched| watched.strong_count() > 0);
    }
    all.push(watched);
}

/// Checks all watched values at this time, if the thread would sleep longer. The first call starts the thread.
pub(super) fn check_by(time: Mono) {
    let time = time.as_nanos();
    if time < WAKES_AT.load(Ordering::SeqCst) && time < WAKES_AT.fetch_min(time, Ordering::SeqCst) {
        THREAD.iter().for_each(Thread::unpark);
    }
}

fn run() {
    let clock = Clock::current();
    loop {
        let now = clock.now();
        let wakes_at = Mono::from_nanos(WAKES_AT.load(Ordering::SeqCst));
        if now < wakes_at {
            if wakes_at == Mono::NEVER {
                thread::park()
            } else {
                thread::park_timeout(wakes_at.since(now))
            }
            continue;
        }
        // Reset the time before the checks, so that no concurrent `check_by` is lost.
        WAKES_AT.store(Mono::NEVER.as_nanos(), Ordering::SeqCst);
        let watched: Vec<_> = lock(&WATCHED).iter().filter_map(Weak::upgrade).collect();
        let next = watched.into_iter().map(|watched| watched.check(now)).min().unwrap_or(Mono::NEVER);
        WAKES_AT.fetch_min(next.as_nanos(), Ordering::SeqCst);
    }
}
