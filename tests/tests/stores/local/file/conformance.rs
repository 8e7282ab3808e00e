//! The conformance suite on paused time, also with delayed or repeated calls.

use std::{path::Path, time::Duration};

use tasklock::{
    Reach,
    backend::Expiry,
    testing::{Fault, Faulty, Op, conformance},
};
use tasklock_tests::{
    local::{drop_everywhere_in_a_folder, files, is_free},
    servers::Folder,
    shared::suites::{run_all, run_late, run_twice},
};
use tokio::time::timeout;

use crate::SUITES;

#[tokio::test(start_paused = true)]
async fn files_conform() {
    let _permit = SUITES.acquire().await.unwrap();
    let folder = Folder::new();
    run_all(async || files(folder.path())).await;
    assert!(is_free(folder.path()));
}

#[tokio::test(start_paused = true)]
async fn files_behind_delays() {
    let _permit = SUITES.acquire().await.unwrap();
    for delayed in [Fault::DelayRequest, Fault::DelayReply] {
        let folder = Folder::new();
        run_late(delayed, async || files(folder.path())).await;
        assert!(is_free(folder.path()));
    }
}

/// Values end by the wall clock, and paused time runs ahead of it: the more so, the longer each call takes.
#[tokio::test(start_paused = true)]
async fn values_end_in_real_time_while_the_test_is_paused() {
    let folder = Folder::new();
    let slow = async || {
        let (backend, faults) = Faulty::new(files(folder.path()));
        faults.always(Op::Value, Fault::DelayReply(Duration::from_millis(150)));
        backend
    };
    timeout(Duration::from_secs(90), conformance::Suite::new(slow).values_expire()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn files_with_every_acquisition_sent_twice() {
    let _permit = SUITES.acquire().await.unwrap();
    let folder = Folder::new();
    run_twice(Fault::Duplicate, async || files(folder.path())).await;
    assert!(is_free(folder.path()));
}

#[tokio::test(start_paused = true)]
async fn acquisitions_dropped_at_every_await() {
    drop_everywhere_in_a_folder(async |folder: &Path| files(folder)).await;
}

#[tokio::test]
async fn files_declare_their_capabilities() {
    let folder = Folder::new();
    let lock = tasklock::connect(format!("file://{}", folder.path().display())).await.unwrap();
    let has = lock.capabilities();
    assert_eq!((has.backend, has.expiry, has.by_session), ("file", Expiry::Process, false));
    assert_eq!((has.notifies, has.fair, has.shared, has.reach), (false, false, cfg!(unix), Reach::Host));
}
