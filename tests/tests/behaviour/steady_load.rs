//! The table of load on paused time.

use std::{sync::Arc, time::Duration};

use tasklock::{
    __private::seed_this_thread,
    Locker, MemoryLock,
    backend::StepResult,
    testing::{Fault, Faulty, Op},
};
use tasklock_record::{Page, Record, RecordLock, RecordOptions, RecordStore, Reply, Stored, Write};
use tasklock_tests::{
    records::{Conflicts, Table},
    shared::steady_load::{self, Callers, Network, Time},
};
use tokio::time::sleep;

const NEAR: Network = Network { round_trip: Duration::from_millis(30), time: Time::Paused };
const FAR: Network = Network { round_trip: Duration::from_millis(100), ..NEAR };

/// A client of a table, behind a network.
struct Distant(Arc<Table>, Network);

impl Distant {
    async fn send<T>(&self, request: impl FnOnce(&Table) -> T) -> T {
        let Distant(table, network) = self;
        sleep(network.round_trip / 2).await;
        let reply = request(table);
        sleep(network.round_trip / 2).await;
        reply
    }
}

impl RecordStore for Distant {
    type Version = u128;

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<u128>>>> {
        self.send(|table| table.read(key)).await
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<u128>>> {
        self.send(|table| table.write(record.clone(), None)).await
    }

    async fn replace(&self, record: &Record, version: &u128) -> StepResult<Reply<Write<u128>>> {
        self.send(|table| table.write(record.clone(), Some(*version))).await
    }

    async fn list(&self, _: &str, _: Option<&str>) -> StepResult<Page> {
        Ok(self.send(Table::list).await)
    }
}

async fn run_on_records(conflicts: Conflicts, network: Network, callers: &[Callers]) {
    seed_this_thread(1);
    // For the backoff after a conflict.
    fastrand::seed(1);
    let table = Table::new(conflicts);
    let connect = async || Locker::builder(RecordLock::new(Distant(table.clone(), network), RecordOptions::new()));
    steady_load::run(network, callers, connect).await;
}

async fn run_in_memory(callers: Callers) {
    let store = MemoryLock::new();
    let connect = async || {
        let (backend, faults) = Faulty::new(store.clone());
        for op in [Op::TryAcquire, Op::Renew, Op::Release] {
            faults.always(op, Fault::DelayReply(FAR.round_trip));
        }
        Locker::builder(backend)
    };
    steady_load::run(FAR, &[callers], connect).await;
}

macro_rules! rows {
    ($($module:ident: $callers:ident),+) => {$(
        mod $module {
            use super::*;

            #[tokio::test(start_paused = true)]
            async fn in_memory() {
                run_in_memory(Callers::$callers).await;
            }

            #[tokio::test(start_paused = true)]
            async fn on_records() {
                run_on_records(Conflicts::WithRecord, NEAR, &[Callers::$callers]).await;
            }
        }
    )+};
}

rows!(loops: Loop, tries: Try, brief_waits: WaitBriefly, cancellations: AreCancelled);

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn on_distant_records() {
        run_on_records(Conflicts::WithRecord, FAR, &Callers::ALL).await;
    }

    #[tokio::test(start_paused = true)]
    async fn on_records_whose_conflicts_need_a_read() {
        run_on_records(Conflicts::Bare, NEAR, &Callers::ALL).await;
    }
}
