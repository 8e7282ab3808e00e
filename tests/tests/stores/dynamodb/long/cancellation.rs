//! An acquisition that is dropped at any await leaves no holder, even if requests fail, are late or are repeated.

use std::{cell::Cell, time::Duration};

use tasklock::{
    Locker,
    testing::{Faulty, Op},
};
use tasklock_tests::{
    cancellation::{Lockers, drop_everywhere},
    servers::dynamodb::Emulator,
};

async fn drop_on(op: Op) {
    let emulator = Emulator::start().await;
    let count = Cell::new(0);
    let make = async || {
        let (backend, faults) = Faulty::new(emulator.direct());
        let (lock, other) = (Locker::new(backend).unwrap(), Locker::new(emulator.direct()).unwrap());
        count.set(count.get() + 1);
        Lockers::new((lock, faults), other).with_key(format!("job:{}", count.get()))
    };
    let is_empty = async |_: &Lockers, _| {
        // Time is paused, so everything that is due within 100 ms has happened after this sleep.
        tokio::time::sleep(Duration::from_millis(100)).await;
        emulator.held() == 0
    };
    drop_everywhere(make, is_empty, op).await;
}

#[tokio::test(start_paused = true)]
async fn acquisitions() {
    drop_on(Op::TryAcquire).await;
}

#[tokio::test(start_paused = true)]
async fn failed_withdrawals() {
    drop_on(Op::Release).await;
}
