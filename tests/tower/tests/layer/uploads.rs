//! `buffer_request`: the layer reads the body of a request before it locks.

use std::{
    convert::Infallible,
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, Bytes},
    extract::Request,
    http::{HeaderMap, HeaderValue, Response},
};
use futures_util::stream;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt as _, Limited, StreamBody};
use tasklock::tower::{BufferedLockLayer, LockBody, LockLayer};
use tower::{Layer as _, ServiceExt as _, service_fn};

use super::{
    KEY, Lockers,
    web::{Upload, Web, by_tenant, done},
};

const LIMIT: usize = 100_000;

async fn web(lockers: &Lockers) -> Web {
    let layer = by_tenant(&lockers.server).detach().buffer_request(LIMIT);
    Web::with(|router| router.route_layer(layer)).await
}

/// Sends this body to a service that describes what it has received.
async fn describe(layer: BufferedLockLayer, body: Body) -> String {
    describe_request(layer, Request::new(body)).await
}

async fn describe_request(layer: BufferedLockLayer, request: Request) -> String {
    let inner = service_fn(|request: Request<LockBody>| async {
        let size = request.body().size_hint().exact();
        let all = request.into_body().collect().await.expect("a body");
        let trailers = all.trailers().cloned();
        Ok::<_, Infallible>(Response::new(format!("{size:?} {} {trailers:?}", all.to_bytes().len())))
    });
    let Ok(response) = layer.layer(inner).oneshot(request).await;
    let status = response.status().as_u16();
    format!("{status} {}", String::from_utf8_lossy(&response.collect().await.expect("a text").to_bytes()))
}

fn of_frames<const N: usize>(frames: [io::Result<Frame<Bytes>>; N]) -> Body {
    Body::new(StreamBody::new(stream::iter(frames)))
}

fn data(length: usize) -> io::Result<Frame<Bytes>> {
    Ok(Frame::data(vec![0; length].into()))
}

fn locking(lockers: &Lockers) -> BufferedLockLayer {
    LockLayer::new(lockers.server.clone(), |_| Some(KEY)).wait(Duration::ZERO).buffer_request(10)
}

#[tokio::test]
async fn a_stalled_upload_holds_no_lock() {
    let lockers = Lockers::new();
    let mut web = web(&lockers).await;
    let mut stalled = Upload::begin(web.address, "/acme", 5).await;
    let other = web.post("/acme").await;
    web.visit().await.reply(done());
    assert_eq!(other.answer().await, "200 done");

    stalled.send(5).await;
    let visit = web.visit().await;
    assert_eq!(visit.key(), Some(KEY));
    visit.reply(done());
    assert_eq!(stalled.status().await, 200);
}

/// Without the buffer, the server would not notice the disconnect behind a large unread body.
#[tokio::test]
async fn a_waiter_with_a_large_body_is_cancelled_when_its_client_leaves() {
    let lockers = Lockers::new();
    let web = web(&lockers).await;
    let guard = lockers.other.acquire(KEY).await.expect("a lock");
    let mut waiter = Upload::begin(web.address, "/acme", LIMIT).await;
    waiter.send(LIMIT).await;
    lockers.until_waiting_keys(1).await;
    drop(waiter);
    lockers.until_waiting_keys(0).await;
    guard.release().await.expect("a release");
    lockers.until_free().await;
    assert!(web.has_no_visit());
}

#[tokio::test]
async fn data_trailers_and_the_exact_length_survive() {
    let lockers = Lockers::new();
    let trailers = HeaderMap::from_iter([("sum".parse().expect("a name"), HeaderValue::from_static("7"))]);
    let with_trailers = of_frames([data(4), data(6), Ok(Frame::trailers(trailers))]);
    assert_eq!(describe(locking(&lockers), with_trailers).await, r#"200 Some(10) 10 Some({"sum": "7"})"#);
    assert_eq!(describe(locking(&lockers), Body::empty()).await, "200 Some(0) 0 None");
}

/// With a lock, these requests would get 409.
#[tokio::test]
async fn a_body_that_is_too_large_or_fails_takes_no_lock() {
    let lockers = Lockers::new();
    let _guard = lockers.other.acquire(KEY).await.expect("a lock");
    let beyond_an_outer_limit = Body::new(Limited::new(of_frames([data(4)]), 3));
    for too_large in [Body::from("eleven char"), of_frames([data(5), data(6)]), beyond_an_outer_limit] {
        assert_eq!(describe(locking(&lockers), too_large).await, "413 the body of the request is too large");
    }
    let failing = of_frames([data(5), Err(io::ErrorKind::ConnectionReset.into())]);
    assert_eq!(describe(locking(&lockers), failing).await, "400 the body of the request cannot be read");
    assert_eq!(describe(locking(&lockers), Body::from("ten chars.")).await, "409 locked");
}

#[tokio::test]
async fn a_request_without_a_key_is_not_buffered() {
    let layer = LockLayer::new(Lockers::new().server, |_| None::<&str>).buffer_request(10);
    assert_eq!(describe(layer, of_frames([data(5), data(6)])).await, "200 None 11 None");
}

/// Ends after its data without an error, as hyper's body does after some resets of an HTTP/2 stream.
struct Truncated(Option<Bytes>);

impl http_body::Body for Truncated {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.take().map(|data| Ok(Frame::data(data))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(10)
    }
}

#[tokio::test]
async fn a_body_that_is_shorter_than_announced_is_rejected() {
    const REJECTED: &str = "400 the body of the request cannot be read";
    let lockers = Lockers::new();
    for (body, answer) in [
        (Body::new(Truncated(Some("four".into()))), REJECTED),
        (of_frames([data(4), data(6)]), "200 Some(10) 10 None"),
        // An outer layer has replaced the body.
        (Body::from("four"), "200 Some(4) 4 None"),
        (of_frames([data(4)]), "200 Some(4) 4 None"),
    ] {
        let request = Request::builder().header("content-length", 10).body(body).expect("a request");
        assert_eq!(describe_request(locking(&lockers), request).await, answer);
    }
}

/// tonic-web decodes the base64 of `application/grpc-web-text` and removes the header, but keeps the size hint.
#[tokio::test]
async fn a_decoded_body_with_an_outdated_size_hint_is_served() {
    let decoded = Body::new(Truncated(Some("four".into())));
    assert_eq!(describe(locking(&Lockers::new()), decoded).await, "200 Some(4) 4 None");
}

/// Each piece of a real upload keeps a read buffer of the server alive.
#[tokio::test]
async fn no_piece_of_a_body_is_kept() {
    let lockers = Lockers::new();
    let read_buffer = Bytes::from(vec![0; 8192]);
    let pieces = (0..5).map(move |_| {
        assert!(read_buffer.is_unique(), "an earlier piece is still there");
        io::Result::Ok(read_buffer.slice(..2))
    });
    assert_eq!(describe(locking(&lockers), Body::from_stream(stream::iter(pieces))).await, "200 Some(10) 10 None");
}
