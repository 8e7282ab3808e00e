//! The Leases of Kubernetes.

mod client_go;
mod connecting;
mod deployment;
mod jobs;
mod kubeconfigs;
mod leases;
mod logins;
mod replies;
mod rights;
mod webhooks;

use tasklock_tests::{
    servers::{Server as _, kubernetes::Kubernetes},
    shared::{
        network::{self, Route},
        suites,
    },
    shared_tests,
};

shared_tests!(Kubernetes {
    server: shared,
    column: "Kubernetes, etcd",
    processes: true,
    ttl: true,
    permanent: true,
    queue: true,
    readers: true,
    jobs: true,
    remote: true,
    durable: true,
});

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_adapter_passes_its_suite() {
    suites::the_adapter_passes_its_suite(Kubernetes::shared().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_try_succeeds_after_all_connections_were_closed() {
    network::a_try_succeeds_after_all_connections_were_closed(Route::to(Kubernetes::shared().await)).await;
}
