//! A key with more requests than it can serve, on paused time.

use std::{convert::Infallible, time::Duration};

use axum::http::{Request, Response};
use tasklock::tower::LockLayer;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tower::{Layer as _, ServiceExt as _, service_fn};

use super::{KEY, Lockers};

const MS: fn(u64) -> Duration = Duration::from_millis;

/// In FIFO order, nearly each handler would end after its client has left.
#[tokio::test(start_paused = true)]
async fn detached_handlers_answer_their_clients_in_an_overload() {
    let layer = LockLayer::new(Lockers::new().server, |_| Some(KEY)).detach();
    let service = layer.layer(service_fn(async |_: Request<()>| {
        sleep(MS(100)).await;
        Ok::<_, Infallible>(Response::new(String::new()))
    }));
    let mut clients = JoinSet::new();
    // The key can serve 200 requests in this time.
    for _ in 0..600 {
        clients.spawn(timeout(MS(1_000), service.clone().oneshot(Request::new(()))));
        sleep(MS(33)).await;
    }
    let answered = clients.join_all().await.into_iter().flatten().count();
    assert!(answered >= 190, "{answered}");
}
