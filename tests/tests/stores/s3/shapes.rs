//! The table of shapes of `~/.aws` and of AWS's variables.

use tasklock_tests::{
    aws::shapes::Store,
    aws_shape_tests,
    servers::{
        Proxy, Server as _,
        s3::{Minio, url},
    },
};

/// MinIO knows only one key, so a gateway signs each request again.
async fn start() -> (Proxy, Store) {
    let server = Minio::shared().await;
    let gateway = server.gateway(move |request| async move { Some(server.send(request).await) }).await;
    let store = Store { name: "s3", port: gateway.port(), address: |port| url("locks/team", port) };
    (gateway, store)
}

aws_shape_tests!(start);
