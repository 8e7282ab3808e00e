//! [`World`]: the store, and the faults on the way to it.

use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tasklock_core::backend::{BackendError, StepResult};
use tokio::time::{Instant, sleep, sleep_until};

use super::checks::Checks;
use crate::{
    Page, Record, RecordStore, Reply, Stored, Write,
    tests::store::{Memory, Table},
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const KEY: &str = "job";
/// The greatest difference between the clocks of the store's servers, and the margin of the clients.
pub(super) const SKEW: Duration = Duration::from_secs(2);

pub(super) struct World {
    pub(super) store: Memory<false>,
    /// The end of the rest.
    pub(super) dawn: Instant,
    checks: Mutex<Checks>,
    /// The chance of each kind of fault.
    faults: f64,
    latency: Duration,
    skew: Duration,
    is_calm: AtomicBool,
}

pub(super) fn chance(of: f64) -> bool {
    fastrand::f64() < of
}

pub(super) fn up_to(time: Duration) -> Duration {
    time.mul_f64(fastrand::f64())
}

impl World {
    pub(super) fn new(dawn: Instant) -> Self {
        let store = Memory::new();
        store.table().has_time = chance(0.85);
        let faults = [0.0, 0.02, 0.1][fastrand::usize(..3)];
        let latency = [10, 60, 200][fastrand::usize(..3)];
        let latency = Duration::from_millis(latency);
        let skew = if chance(0.6) { SKEW } else { Duration::ZERO };
        World { store, dawn, checks: Mutex::default(), faults, latency, skew, is_calm: AtomicBool::new(false) }
    }

    pub(super) fn checks(&self) -> MutexGuard<'_, Checks> {
        self.checks.lock().unwrap()
    }

    pub(super) fn calm_down(&self) {
        self.is_calm.store(true, Ordering::Relaxed);
    }

    fn fails(&self) -> bool {
        !self.is_calm.load(Ordering::Relaxed) && chance(self.faults)
    }

    /// Carries out a request at one of two servers.
    fn arrive<T>(&self, request: impl FnOnce(&mut Table) -> T) -> Reply<T> {
        let mut table = self.store.table();
        let existed = table.records.contains_key(KEY);
        let value = request(&mut table);
        self.checks().stored(existed, table.records.get(KEY));
        table.reply(value, if chance(0.5) { self.skew } else { Duration::ZERO })
    }
}

/// The connection of one client.
pub(super) struct Network(pub(super) Arc<World>);

impl Network {
    async fn send<T>(&self, request: impl Fn(&mut Table) -> T + Clone + Send + 'static) -> StepResult<Reply<T>> {
        let world = &self.0;
        let lost = || Err(BackendError::unknown("no reply"));
        // Few requests meet a missing record, so they fail more often.
        let is_missing = !world.store.table().records.contains_key(KEY);
        let has_copy = (0..if is_missing { 5 } else { 1 }).any(|_| world.fails());
        if has_copy {
            // This copy of the request arrives late. A paused process can even send it after the rest, but then only
            // once.
            let world = world.clone();
            let copy = request.clone();
            let is_paused = chance(0.4);
            let (earliest, spread) =
                if is_paused { (world.dawn - SECOND / 2, SECOND) } else { (Instant::now(), 2 * SECOND) };
            tokio::spawn(async move {
                sleep_until(earliest + up_to(spread)).await;
                world.arrive(copy);
            });
            if chance(0.7) || is_paused {
                return lost();
            }
        }
        sleep(up_to(world.latency)).await;
        if world.fails() {
            // An adapter may call an error transient only if the request can have no effect.
            return if has_copy { lost() } else { Err(BackendError::transient("refused")) };
        }
        if world.fails() {
            // A proxy repeats the request, and returns the second reply.
            world.arrive(request.clone());
            sleep(up_to(world.latency)).await;
        }
        let reply = world.arrive(request);
        sleep(up_to(world.latency)).await;
        if world.fails() { lost() } else { Ok(reply) }
    }

    async fn write(&self, record: &Record, version: Option<&Record>) -> StepResult<Reply<Write<Record>>> {
        let record = record.clone();
        let version = version.cloned();
        let shows_record = chance(0.5);
        let write = move |table: &mut Table| match table.write(&record, version.as_ref()) {
            Write::Conflict(_) if shows_record => Write::Conflict(table.read(record.key())),
            write => write,
        };
        self.send(write).await
    }
}

impl RecordStore for Network {
    type Version = Record;

    const DELETES: bool = true;

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<Record>>>> {
        let key = key.to_owned();
        self.send(move |table| table.read(&key)).await
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<Record>>> {
        self.write(record, None).await
    }

    async fn replace(&self, record: &Record, version: &Record) -> StepResult<Reply<Write<Record>>> {
        self.write(record, Some(version)).await
    }

    async fn list(&self, prefix: &str, from: Option<&str>) -> StepResult<Page> {
        self.0.store.list(prefix, from).await
    }

    async fn delete(&self, _: &str, version: &Record) -> StepResult<bool> {
        let version = version.clone();
        Ok(self.send(move |table| table.delete(version.key(), &version)).await?.value)
    }
}
