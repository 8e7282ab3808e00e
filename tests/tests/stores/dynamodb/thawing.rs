//! What a process meets after a freeze: old signatures, and connections that the network has forgotten.

use std::time::Duration;

use tasklock::{Locker, Ttl, When, locks::ReleaseOutcome};
use tasklock_tests::{
    Scene,
    servers::{
        Proxy, Remote as _,
        dynamodb::{Emulator, Fault, Gate, Kind},
    },
    soon,
};

const EXPIRED: Fault = Fault::Answer(400, "InvalidSignatureException: Signature expired");

#[tokio::test]
async fn each_kind_of_request_is_signed_again() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    for kind in
        [Kind::Check, Kind::Acquire, Kind::Renew, Kind::Read, Kind::Scan, Kind::Release, Kind::Many, Kind::Value]
    {
        emulator.proxy().next(kind, EXPIRED);
    }
    lock.ping().await.unwrap();
    let guard = lock.acquire_if_free("job").await.unwrap().unwrap();
    guard.extend(Duration::from_secs(60)).await.unwrap();
    assert_eq!(lock.list("").next().await.unwrap().unwrap().len(), 1);
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released);
    assert!(lock.all(["a", "b"]).acquire_if_free().await.unwrap().is_some());
    lock.value("job").set("text", Duration::from_secs(60)).await.unwrap();
}

#[tokio::test]
async fn a_clock_that_stays_wrong_is_named() {
    let emulator = Emulator::start().await;
    emulator.proxy().always(Kind::Acquire, "", EXPIRED);
    let error = Locker::new(emulator.store()).unwrap().acquire("job").await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("correct this machine's clock"), "{error}");
}

#[tokio::test]
async fn a_try_succeeds_after_the_network_has_forgotten_all_connections() {
    let emulator = Emulator::start().await;
    let network = Proxy::to(emulator.port()).await;
    let scene = Scene::on(&emulator).at(emulator.url_at(network.port()));
    // Each of the two requests of `connect` gets a connection of its own.
    let (read, write) = (Gate::default(), Gate::default());
    emulator.proxy().next(Kind::Check, Fault::HoldReply(read.clone()));
    emulator.proxy().next(Kind::CheckWrite, Fault::HoldReply(write.clone()));
    let (mut worker, ()) = tokio::join!(scene.worker("30s"), async {
        soon("the read", read.arrived()).await;
        soon("the write", write.arrived()).await;
        read.open();
        write.open();
    });
    network.freeze();
    worker.number("try job", "taken").await;
}

#[tokio::test]
async fn a_swap_succeeds_if_the_connection_has_closed_since_the_read() {
    let emulator = Emulator::start().await;
    let (forget, forgotten) = tokio::sync::watch::channel(());
    let network = Proxy::forgetting(emulator.port(), forgotten).await;
    let scene = Scene::on(&emulator);
    // The fixture's client keeps its other idle connections after a failure, so it must have made only one request.
    scene.locker().await.value("job").set("old", Ttl::Never).await.unwrap();
    let value = scene.locker_at(&emulator.url_at(network.port())).await.value("job");
    let old = value.get().await.unwrap().unwrap();
    forget.send_replace(());
    assert!(value.set_if(When::Equal(old), "new", Ttl::Never).await.unwrap());
}
