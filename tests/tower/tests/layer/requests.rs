//! Keys, options, errors and disconnects, under axum.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    extract::Path,
    http::{Method, StatusCode, header},
    response::IntoResponse as _,
};
use tasklock::{
    LossReason, OnLost, Wait,
    testing::{Fault, Op, lose},
    tower::LockLayer,
};
use tokio::runtime::Runtime;

use super::{
    KEY, Lockers, SLOW, in_time,
    web::{Web, by_tenant, done},
};

#[tokio::test]
async fn requests_for_one_key_take_turns_and_other_keys_do_not_wait() {
    let lockers = Lockers::new();
    let mut web = Web::start(by_tenant(&lockers.server)).await;
    let first = web.post("/acme").await;
    let first_visit = web.visit().await;
    // The extractor decodes the path, so this spelling has the same lock.
    let second = web.post("/%61cme").await;
    lockers.until_waiting_keys(1).await;

    let other = web.post("/zeta").await;
    let other_visit = web.visit().await;
    assert_eq!(other_visit.key(), Some("tenant:zeta"));
    other_visit.reply(done());
    assert_eq!(other.answer().await, "200 done");
    assert!(web.has_no_visit());

    first_visit.reply(done());
    web.visit().await.reply(done());
    assert_eq!(first.answer().await, "200 done");
    assert_eq!(second.answer().await, "200 done");
}

#[tokio::test]
async fn the_handler_has_the_lease_and_the_response_follows_the_release() {
    let lockers = Lockers::new();
    lockers.faults.always(Op::Release, Fault::DelayRequest(SLOW));
    let mut web = Web::start(by_tenant(&lockers.server)).await;
    let mut client = web.post("/acme").await;
    let visit = web.visit().await;
    assert_eq!(visit.key(), Some(KEY));
    assert_eq!(visit.current.as_ref().unwrap().fencing_token(), visit.lease.as_ref().unwrap().fencing_token());
    assert!(lockers.is_held().await);

    visit.reply(done());
    assert_eq!(client.head().await.headers()[header::CONTENT_LENGTH], "4");
    assert!(!lockers.is_held().await);
}

#[tokio::test]
async fn a_request_without_a_key_takes_no_lock_and_is_logged() {
    let log = Log::default();
    let writer = log.clone();
    let subscriber =
        tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).with_writer(move || writer.clone());
    // With only one subscriber, the thread of another test could turn the line off for all threads.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _logging = tracing::subscriber::set_default(subscriber.finish());
    let lockers = Lockers::new();
    let layer = LockLayer::new(lockers.server.clone(), |request| (!request.method.is_safe()).then_some(KEY));
    let mut web = Web::start(layer.wait(Wait::Try)).await;
    let _guard = lockers.other.acquire(KEY).await.unwrap();
    assert_eq!(web.post("/acme").await.answer().await, "409 locked");

    let client = web.send(Method::GET, "/acme").await;
    let visit = web.visit().await;
    assert!(visit.lease.is_none() && visit.current.is_none());
    visit.reply(done());
    assert_eq!(client.answer().await, "200 done");
    assert_eq!(String::from_utf8_lossy(&log.0.lock().unwrap()).matches("the layer found no key").count(), 1);
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("the log").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn errors_become_responses_and_the_handler_does_not_run() {
    let lockers = Lockers::new();
    // With a holder in another locker, a short wait could end before the store has answered, which is another error.
    let _guard = lockers.server.acquire(KEY).await.unwrap();
    let layer = by_tenant(&lockers.server);
    let by_number = LockLayer::from_extractor(lockers.server.clone(), |Path(id): Path<u32>| Some(id.to_string()));
    let cases = [
        (layer.clone().wait(Wait::Try), "/acme", "409 locked"),
        (layer.clone().wait(Duration::from_millis(20)), "/acme", "503 busy"),
        (layer.clone(), "/line%0Abreak", "400 not a name for a lock"),
        (layer.ttl(Duration::from_millis(1)), "/zeta", "500 internal error"),
        (by_number, "/zeta", "400 Invalid URL"),
    ];
    for (layer, path, expected) in cases {
        for layer in [layer.clone(), layer.clone().detach(), layer.hold_until_response_ends()] {
            let web = Web::start(layer).await;
            let answer = web.post(path).await.answer().await;
            assert!(answer.starts_with(expected), "{answer}, not {expected}");
            assert!(web.has_no_visit());
        }
    }
}

#[tokio::test]
async fn an_error_has_the_headers_of_the_feature_axum() {
    let lockers = Lockers::new();
    lockers.server.shutdown().await;
    let expected = lockers.server.acquire(KEY).await.unwrap_err().into_response();
    let web = Web::start(by_tenant(&lockers.server)).await;
    let response = web.post("/acme").await.head().await;
    assert_eq!(response.status(), expected.status());
    for name in [header::RETRY_AFTER, header::CONTENT_TYPE] {
        assert_eq!(response.headers()[&name], expected.headers()[&name]);
    }
}

#[tokio::test]
async fn the_user_can_map_errors() {
    let lockers = Lockers::new();
    let _guard = lockers.other.acquire(KEY).await.unwrap();
    let layer = by_tenant(&lockers.server).wait(Wait::Try).on_error(|error| {
        if error.is_contended() { (StatusCode::LOCKED, "later").into_response() } else { error.into_response() }
    });
    let web = Web::start(layer).await;
    assert_eq!(web.post("/acme").await.answer().await, "423 later");
    assert_eq!(web.post("/%00").await.answer().await, "400 not a name for a lock");
}

#[tokio::test]
async fn a_second_layer_with_the_same_key_fails_instead_of_hanging() {
    let lockers = Lockers::new();
    let layer = by_tenant(&lockers.server);
    let web = Web::with(|router| router.route_layer(layer.clone()).route_layer(layer)).await;
    assert_eq!(web.post("/acme").await.answer().await, "500 internal error");
}

#[tokio::test]
async fn a_lost_lock_cancels_the_handler() {
    let lockers = Lockers::new();
    let layer = by_tenant(&lockers.server);
    let streaming = layer.clone().hold_until_response_ends();
    for layer in [layer.clone(), layer.detach(), streaming.clone(), streaming.detach()] {
        let mut web = Web::start(layer).await;
        let client = web.post("/acme").await;
        let visit = web.visit().await;
        assert_eq!(lose(&lockers.server, KEY, LossReason::Expired), 1);
        visit.until_cancelled().await;
        assert_eq!(client.answer().await, "500 interrupted");
    }
}

#[tokio::test]
async fn with_on_lost_finish_the_handler_outlives_its_lock() {
    let lockers = Lockers::new();
    let mut web = Web::start(by_tenant(&lockers.server).on_lost(OnLost::Finish)).await;
    let client = web.post("/acme").await;
    let visit = web.visit().await;
    assert_eq!(lose(&lockers.server, KEY, LossReason::Expired), 1);
    visit.reply(done());
    assert_eq!(client.answer().await, "200 done");
}

#[tokio::test]
async fn a_panic_of_the_handler_releases_the_lock() {
    let lockers = Lockers::new();
    let layer = by_tenant(&lockers.server);
    let streaming = layer.clone().hold_until_response_ends();
    for layer in [layer.clone(), layer.detach(), streaming.clone(), streaming.detach()] {
        let mut web = Web::start(layer).await;
        let mut client = web.post("/acme").await;
        drop(web.visit().await);
        assert!(client.try_head().await.is_err(), "the panic ends the connection");
        lockers.until_free().await;
    }
}

#[tokio::test]
async fn a_disconnect_cancels_the_handler_and_releases_the_lock() {
    let lockers = Lockers::new();
    let layer = by_tenant(&lockers.server);
    for layer in [layer.clone(), layer.hold_until_response_ends()] {
        let mut web = Web::start(layer).await;
        let client = web.post("/acme").await;
        let visit = web.visit().await;
        web.disconnect(client).await;
        visit.until_cancelled().await;
        lockers.until_free().await;
    }
}

#[tokio::test]
async fn a_detached_handler_outlives_a_disconnect_and_delays_the_shutdown() {
    let lockers = Lockers::new();
    let mut web = Web::start(by_tenant(&lockers.server).detach()).await;
    let client = web.post("/acme").await;
    let visit = web.visit().await;
    web.disconnect(client).await;

    let server = lockers.server.clone();
    let shutdown = tokio::spawn(async move { server.shutdown().await });
    assert_eq!(web.post("/acme").await.answer().await, "503 shutting down");
    assert!(visit.current.as_ref().unwrap().is_held());
    visit.reply(done());
    assert_eq!(in_time(shutdown).await.unwrap().lost, 0);
    assert!(!lockers.is_held().await);
}

#[tokio::test]
async fn a_detached_handler_does_not_run_if_its_client_leaves_during_the_wait() {
    let lockers = Lockers::new();
    let guard = lockers.other.acquire(KEY).await.unwrap();
    let web = Web::start(by_tenant(&lockers.server).detach()).await;
    let client = web.post("/acme").await;
    lockers.until_waiting_keys(1).await;
    web.disconnect(client).await;
    lockers.until_waiting_keys(0).await;

    drop(guard);
    let _guard = in_time(lockers.server.acquire(KEY)).await.unwrap();
    assert!(web.has_no_visit());
}

#[test]
fn with_detach_on_the_handler_outlives_the_runtime_of_its_server() {
    let main = Runtime::new().unwrap();
    let worker = Runtime::new().unwrap();
    let lockers = main.block_on(async { Lockers::new() });
    let layer = by_tenant(&lockers.server).detach().detach_on(main.handle().clone());
    let visit = worker.block_on(async {
        let mut web = Web::start(layer).await;
        let _client = web.post("/acme").await;
        web.visit().await
    });
    drop(worker);

    assert!(main.block_on(lockers.is_held()));
    visit.reply(done());
    assert_eq!(main.block_on(lockers.server.shutdown()).lost, 0);
}
