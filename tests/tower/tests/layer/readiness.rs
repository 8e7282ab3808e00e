//! tower's rules for readiness and cloning.

use std::{
    future::{Ready, ready},
    task::{Context, Poll},
};

use axum::http::{Request, Response};
use tasklock::tower::LockLayer;
use tower::{
    Layer as _, Service, ServiceExt as _,
    limit::{ConcurrencyLimitLayer, GlobalConcurrencyLimitLayer},
    service_fn,
};

use super::{
    KEY, Lockers, in_time, until,
    web::{Web, by_tenant, done},
};

/// A service that fails before it is called.
#[derive(Clone, Debug)]
struct Broken;

impl Service<Request<()>> for Broken {
    type Response = Response<String>;
    type Error = &'static str;
    type Future = Ready<Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Err("not ready"))
    }

    fn call(&mut self, _: Request<()>) -> Self::Future {
        ready(Err("called although not ready"))
    }
}

/// The concurrency limit also panics if a clone is called that was not polled ready.
#[tokio::test]
async fn a_waiting_request_uses_no_capacity_of_the_inner_service() {
    let lockers = Lockers::new();
    let guard = lockers.other.acquire(KEY).await.unwrap();
    let limit = GlobalConcurrencyLimitLayer::new(1);
    let mut web = Web::with(|router| router.route_layer((by_tenant(&lockers.server), limit))).await;
    let waiting = web.post("/acme").await;
    lockers.until_waiting_keys(1).await;

    let other = web.post("/zeta").await;
    let visit = web.visit().await;
    assert_eq!(visit.key(), Some("tenant:zeta"));

    // The first request now gets its lock, and waits for the capacity.
    drop(guard);
    until(async || lockers.server.stats().held == 2).await;
    assert!(web.has_no_visit());
    visit.reply(done());
    web.visit().await.reply(done());
    assert_eq!(other.answer().await, "200 done");
    assert_eq!(waiting.answer().await, "200 done");
}

#[tokio::test]
async fn errors_of_the_inner_service_pass_through_and_release_the_lock() {
    let lockers = Lockers::new();
    let locked = LockLayer::new(lockers.server.clone(), |_| Some(KEY));
    let unlocked = LockLayer::new(lockers.server.clone(), |_| None::<&str>);
    let failing = service_fn(|_: Request<()>| async { Err::<Response<String>, _>("failed") });
    let failing = ConcurrencyLimitLayer::new(1).layer(failing);
    for layer in [unlocked, locked.clone(), locked.clone().detach(), locked.hold_until_response_ends()] {
        let outcome = in_time(layer.layer(Broken).oneshot(Request::new(()))).await;
        assert_eq!(outcome.unwrap_err(), "not ready");
        assert!(!lockers.is_held().await);

        let outcome = in_time(layer.layer(failing.clone()).oneshot(Request::new(()))).await;
        assert_eq!(outcome.unwrap_err(), "failed");
        assert!(!lockers.is_held().await);
    }
}

#[tokio::test]
async fn a_later_option_changes_no_service_that_exists() {
    let layer = by_tenant(&Lockers::new().server);
    let service = layer.layer(Broken);
    let changed = layer.hold_until_response_ends();
    assert!(format!("{changed:?}").contains("ResponseEnds"), "{changed:?}");
    assert!(format!("{service:?}").contains("HandlerReturns"), "{service:?}");
}
