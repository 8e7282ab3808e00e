//! The two suites that tasklock publishes.

use tasklock::{
    record::{RecordStore, testing},
    testing::conformance,
};

use crate::{Server, with_parameters};

/// The suite for adapters.
pub async fn an_adapter_passes_its_suite<S: Server>() {
    let server = S::shared().await;
    testing::run_all(async || server.client().await.store().clone()).await;
}

/// The matrix of features has the column of this store.
pub async fn the_features_are_documented<S: Server>() {
    let column = if S::Store::WATCHES { "Kubernetes, etcd" } else { "S3, MySQL" };
    tasklock_tests::matrix::assert_documented(column, &S::shared().await.client().await);
}

/// The suite for backends.
pub async fn a_backend_passes_the_conformance_suite<S: Server>() {
    let server = S::shared().await;
    let url = with_parameters(&server.url(), "clock_margin=0s");
    conformance::run_all(async || server.connect(&url).await).await;
}
