//! S3, on MinIO.

mod connecting;
mod doctor;
mod hosted;
mod identity;
mod jobs;
mod keys;
mod races;
mod requests;
mod shapes;
#[cfg(feature = "stress")]
mod versions;

use tasklock_tests::{
    servers::{Server as _, s3::Minio},
    shared::suites,
    shared_tests,
};

shared_tests!(Minio {
    server: shared,
    column: "S3, MySQL",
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
    suites::the_adapter_passes_its_suite(Minio::shared().await).await;
}
