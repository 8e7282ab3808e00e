//! Streamed responses, under axum.

use std::{
    assert_matches,
    convert::{Infallible, identity},
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::{
    body::{Body, Bytes},
    http::{HeaderMap, Method, Request, Response, header},
};
use futures_util::stream::{once, poll_fn, repeat_with};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use tasklock::{
    LockError, Locker, LossReason, OnLost,
    testing::{Fault, Op, lose},
    tower::{LockBody, LockLayer},
};
use tokio::{sync::mpsc, time::sleep};
use tower::{Layer as _, ServiceExt as _, service_fn};

use super::{
    KEY, Lockers, SLOW, in_time,
    web::{Client, Web, by_tenant, done},
};

/// Feeds the stream of a response. The stream ends when this is dropped.
type Source = mpsc::UnboundedSender<io::Result<Frame<Bytes>>>;

/// A response whose first chunk has reached the client.
struct Begun {
    source: Source,
    body: Incoming,
    web: Web,
    client: Client,
}

/// Each behaviour of a stream must hold with and without `detach`.
fn layers(lock: &Locker) -> [LockLayer; 2] {
    let layer = by_tenant(lock).hold_until_response_ends();
    [layer.clone(), layer.detach()]
}

fn streamed() -> (Source, Response<Body>) {
    let (source, mut frames) = mpsc::unbounded_channel();
    let body = StreamBody::new(poll_fn(move |cx| frames.poll_recv(cx)));
    let response = Response::builder().header(header::TRAILER, "checksum").body(Body::new(body));
    (source, response.expect("a response"))
}

fn feed(source: &Source, text: &'static str) {
    source.send(Ok(Frame::data(text.into()))).expect("the stream exists");
}

async fn begin(layer: LockLayer) -> Begun {
    let mut web = Web::start(layer).await;
    let mut client = web.post("/acme").await;
    let (source, response) = streamed();
    web.visit().await.reply(response);
    let mut body = client.head().await.into_body();
    feed(&source, "first");
    let frame = in_time(body.frame()).await.expect("a frame").expect("no error");
    assert_eq!(frame.into_data().expect("data"), "first");
    Begun { source, body, web, client }
}

/// Calls the layer without a server, so that the test sees the body as a server does.
async fn body_of(layer: LockLayer, response: Response<Body>) -> LockBody {
    // No async closure: it can crash an incremental build (rust-lang/rust#154857).
    let echo = service_fn(|request: Request<Body>| async { Ok::<_, Infallible>(Response::new(request.into_body())) });
    let Ok(response) = in_time(layer.layer(echo).oneshot(Request::new(response.into_body()))).await;
    response.into_body()
}

fn fixed_key(lock: &Locker) -> LockLayer {
    LockLayer::new(lock.clone(), |_| Some(KEY)).hold_until_response_ends()
}

#[tokio::test]
async fn by_default_the_stream_runs_without_the_lock() {
    let lockers = Lockers::new();
    let _begun = begin(by_tenant(&lockers.server)).await;
    assert!(!lockers.is_held().await);
}

#[tokio::test]
async fn the_lock_is_held_during_the_stream_and_free_at_its_end() {
    let lockers = Lockers::new();
    lockers.faults.always(Op::Release, Fault::DelayRequest(SLOW));
    for layer in layers(&lockers.server) {
        let begun = begin(layer).await;
        assert!(lockers.is_held().await);
        for text in ["a", "b", "c"] {
            feed(&begun.source, text);
        }
        drop(begun.source);
        assert_eq!(in_time(begun.body.collect()).await.unwrap().to_bytes(), "abc");
        assert!(!lockers.is_held().await);
    }
}

#[tokio::test]
async fn trailers_pass_through_and_end_the_lock() {
    let lockers = Lockers::new();
    lockers.faults.always(Op::Release, Fault::DelayRequest(SLOW));
    for layer in layers(&lockers.server) {
        let begun = begin(layer).await;
        let trailers = HeaderMap::from_iter([("checksum".parse().unwrap(), 7.into())]);
        begun.source.send(Ok(Frame::trailers(trailers.clone()))).unwrap();
        assert_eq!(in_time(begun.body.collect()).await.unwrap().trailers(), Some(&trailers));
        assert!(!lockers.is_held().await);
    }
}

#[tokio::test]
async fn an_error_of_the_stream_reaches_the_client_and_releases_the_lock() {
    let lockers = Lockers::new();
    for layer in layers(&lockers.server) {
        let begun = begin(layer).await;
        begun.source.send(Err(io::Error::other("the query failed"))).unwrap();
        assert!(in_time(begun.body.collect()).await.is_err());
        assert!(!lockers.is_held().await);
    }
}

#[tokio::test]
async fn a_lost_lock_ends_an_idle_stream_with_an_error() {
    let lockers = Lockers::new();
    for layer in layers(&lockers.server) {
        let begun = begin(layer).await;
        assert_eq!(lose(&lockers.server, KEY, LossReason::Expired), 1);
        assert!(in_time(begun.body.collect()).await.is_err());
        assert!(begun.source.is_closed());
    }
}

#[tokio::test]
async fn a_loss_that_only_the_release_finds_is_no_clean_end() {
    let lockers = Lockers::new();
    for layer in layers(&lockers.server) {
        let begun = begin(layer).await;
        assert!(lockers.other.break_lock(KEY).await.unwrap());
        drop(begun.source);
        assert!(in_time(begun.body.collect()).await.is_err());
    }
}

#[tokio::test]
async fn with_on_lost_finish_the_stream_outlives_its_lock() {
    let lockers = Lockers::new();
    for layer in layers(&lockers.server) {
        let begun = begin(layer.on_lost(OnLost::Finish)).await;
        assert_eq!(lose(&lockers.server, KEY, LossReason::Expired), 1);
        feed(&begun.source, "rest");
        drop(begun.source);
        assert_eq!(in_time(begun.body.collect()).await.unwrap().to_bytes(), "rest");
    }
}

#[tokio::test]
async fn a_disconnect_drops_the_stream_and_releases_the_lock() {
    let lockers = Lockers::new();
    for layer in layers(&lockers.server) {
        let begun = begin(layer).await;
        begun.web.disconnect(begun.client).await;
        in_time(begun.source.closed()).await;
        lockers.until_free().await;
    }
}

#[tokio::test]
async fn a_detached_handler_finishes_after_a_disconnect_and_its_stream_is_dropped() {
    let lockers = Lockers::new();
    let mut web = Web::start(by_tenant(&lockers.server).hold_until_response_ends().detach()).await;
    let client = web.post("/acme").await;
    let visit = web.visit().await;
    web.disconnect(client).await;
    assert!(lockers.is_held().await);

    let (source, response) = streamed();
    visit.reply(response);
    in_time(source.closed()).await;
    lockers.until_free().await;
}

#[tokio::test]
async fn a_response_without_a_body_follows_the_release() {
    let lockers = Lockers::new();
    lockers.faults.always(Op::Release, Fault::DelayRequest(SLOW));
    for layer in layers(&lockers.server) {
        let mut web = Web::start(layer).await;
        let (_source, endless) = streamed();
        for (method, response) in [(Method::POST, Response::default()), (Method::HEAD, endless)] {
            let client = web.send(method, "/acme").await;
            web.visit().await.reply(response);
            assert_eq!(client.answer().await, "200 ");
            assert!(!lockers.is_held().await);
        }
    }
}

#[tokio::test]
async fn a_body_of_known_size_keeps_its_content_length() {
    let lockers = Lockers::new();
    lockers.faults.always(Op::Release, Fault::DelayRequest(SLOW));
    for layer in layers(&lockers.server) {
        let mut web = Web::start(layer).await;
        let mut client = web.post("/acme").await;
        web.visit().await.reply(done());
        let response = client.head().await;
        assert_eq!(response.headers()[header::CONTENT_LENGTH], "4");
        assert_eq!(in_time(response.collect()).await.unwrap().to_bytes(), "done");
        assert!(!lockers.is_held().await);
    }
}

#[tokio::test]
async fn a_stream_that_reaches_its_content_length_releases_the_lock() {
    let lockers = Lockers::new();
    for layer in layers(&lockers.server) {
        let mut web = Web::start(layer).await;
        let client = web.post("/acme").await;
        let (source, mut response) = streamed();
        response.headers_mut().insert(header::CONTENT_LENGTH, 4.into());
        feed(&source, "done");
        web.visit().await.reply(response);
        assert_eq!(client.answer().await, "200 done");
        in_time(source.closed()).await;
        lockers.until_free().await;
    }
}

#[tokio::test]
async fn a_body_reports_its_size_and_its_end() {
    // Without `Faulty`, the release is immediate, and the whole call ends in one poll.
    let lock = tasklock::connect("memory:").await.unwrap();
    let mut body = body_of(fixed_key(&lock), done()).await;
    assert_eq!(body.size_hint().exact(), Some(4));
    assert!(!body.is_end_stream());
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "done");
    assert_eq!(body.size_hint().exact(), Some(0));
    assert!(body.is_end_stream());
    assert!(body.frame().await.is_none());

    assert!(body_of(fixed_key(&lock), Response::default()).await.is_end_stream());
    assert!(LockBody::default().is_end_stream());
}

#[tokio::test]
async fn the_stream_runs_as_a_part_of_the_body() {
    let lockers = Lockers::new();
    let layer = fixed_key(&lockers.server);
    for layer in [layer.clone(), layer.detach()] {
        let lock = lockers.server.clone();
        let stream = once(async move {
            tokio::task::yield_now().await;
            assert_matches!(lock.acquire(KEY).await, Err(LockError::WouldDeadlock { .. }));
            tasklock::current().map(|lease| lease.key().to_string()).ok_or("no lease")
        });
        let body = body_of(layer, Response::new(Body::from_stream(stream))).await;
        assert_eq!(in_time(body.collect()).await.unwrap().to_bytes(), KEY);
    }
}

#[tokio::test(start_paused = true)]
async fn a_detached_stream_reads_one_frame_ahead_of_its_client() {
    let lockers = Lockers::new();
    let read = Arc::new(AtomicUsize::new(0));
    let counter = read.clone();
    let endless = repeat_with(move || Ok::<_, Infallible>(counter.fetch_add(1, SeqCst).to_string()));
    let mut body = body_of(fixed_key(&lockers.server).detach(), Response::new(Body::from_stream(endless))).await;
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "0");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(read.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_a_stream_with_an_error() {
    for on_disconnect in [identity, LockLayer::detach] {
        let lockers = Lockers::new();
        let (_source, response) = streamed();
        let body = body_of(on_disconnect(fixed_key(&lockers.server)), response).await;
        let (drained, outcome) = tokio::join!(lockers.server.shutdown(), in_time(body.collect()));
        assert_eq!((drained.lost, drained.left), (1, 0));
        assert!(outcome.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn max_hold_frees_the_lock_of_a_client_that_does_not_read() {
    let lockers = Lockers::new();
    let layer = fixed_key(&lockers.server).max_hold(Duration::from_secs(10));
    for layer in [layer.clone(), layer.detach()] {
        let (source, response) = streamed();
        feed(&source, "unread");
        let body = body_of(layer, response).await;
        drop(in_time(lockers.other.acquire(KEY)).await.unwrap());

        let error = in_time(body.collect()).await.unwrap_err();
        assert_matches!(error.downcast_ref(), Some(LockError::Lost { reason: LossReason::MaxHold, .. }), "{error}");
    }
}

/// The server drops such a stream without polling for its end.
#[tokio::test]
async fn a_response_that_reaches_its_length_has_no_lock_delay() {
    let lockers = Lockers::new();
    for layer in layers(&lockers.server) {
        for (status, text) in [(200, "whole"), (304, "")] {
            let mut web = Web::start(layer.clone()).await;
            let mut client = web.post("/acme").await;
            let (source, mut response) = streamed();
            *response.status_mut() = status.try_into().unwrap();
            response.headers_mut().insert(header::CONTENT_LENGTH, 5.into());
            feed(&source, "wh");
            feed(&source, "ole");
            web.visit().await.reply(response);
            assert_eq!(in_time(client.head().await.into_body().collect()).await.unwrap().to_bytes(), text);
            assert!(!lockers.is_held().await, "{status}");
        }
    }
}
