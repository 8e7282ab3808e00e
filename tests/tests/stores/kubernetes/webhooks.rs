//! A dead webhook delays each write of a Lease, which then succeeds.

use std::net::TcpListener;

use serde_json::json;
use tasklock::Locker;
use tasklock_tests::{
    eventually,
    servers::{
        Records as _, Server as _,
        kubernetes::{ADMIN, Kubernetes},
    },
    shared::keeping::{DELAY, Renewals, TTL},
    soon,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_writes_cost_no_lock_beside_a_standby() {
    let (server, renewals) = (Kubernetes::shared().await, Renewals::default());
    let namespace = server.namespace().await;
    let url = server.url_for(&namespace, ADMIN);
    let lock = Locker::builder(server.connect(&url).await).ttl(TTL).add_observer(renewals.clone()).build().unwrap();
    let standby = Locker::new(server.connect(&url).await).unwrap().key("leader");
    let guard = lock.acquire("leader").await.unwrap();

    // It accepts connections, and never answers.
    let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
    let rule = json!({ "apiGroups": ["coordination.k8s.io"], "apiVersions": ["v1"], "operations": ["*"], "resources": ["leases"] });
    let configuration = json!({ "metadata": { "name": namespace }, "webhooks": [{
        "name": "dead.tasklock.test", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": [rule],
        "failurePolicy": "Ignore", "timeoutSeconds": DELAY.as_secs(),
        "clientConfig": { "url": format!("https://{}", webhook.local_addr().unwrap()) },
        "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": namespace } },
    }] });
    server.create("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", configuration).await;
    renewals.keep(&guard, 2).await;
    webhook.set_nonblocking(true).unwrap();
    assert!(webhook.accept().is_ok(), "no write has met the webhook");

    let next = tokio::spawn(async move { standby.acquire().await });
    eventually("the standby waits", async || lock.inspect("leader").await.is_ok_and(|it| it.waiters == Some(1))).await;
    renewals.keep(&guard, 2).await;
    drop(guard);
    soon("the standby takes over", next).await.unwrap().unwrap().check().unwrap();
}
