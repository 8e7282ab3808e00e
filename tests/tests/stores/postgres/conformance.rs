//! The suite for backends behind a connection pooler.

use tasklock_tests::{
    servers::postgres::{Bouncer, client, shared},
    shared::suites::run_all,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_a_pooler_waiters_poll() {
    let pooler = Bouncer::start(shared().await);
    let url = pooler.url();
    run_all(async || client(&url).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_a_pooler_with_the_direct_address() {
    let server = shared().await;
    let pooler = Bouncer::start(server);
    let url = format!("{}&direct={}", pooler.url(), server.plain_url());
    run_all(async || client(&url).await).await;
}
