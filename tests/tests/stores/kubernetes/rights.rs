//! The Role of the documentation, and smaller ones.

use std::assert_matches;

use tasklock::{
    Locker,
    record::{Record, RecordStore as _, Write},
};
use tasklock_tests::{
    Scene, eventually, logged,
    servers::{
        Records as _, Server as _,
        kubernetes::{ADMIN, Kubernetes},
    },
    shared::permissions::use_every_feature,
    soon,
};

const VERBS: &str = "verbs: [get, create, update, watch, list, delete]";

/// The address for a service account with these lines in place of the documented verbs.
async fn url_with(verbs: &str) -> String {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let edit = |manifest: &str| {
        assert!(manifest.contains(VERBS));
        manifest.replace(VERBS, verbs)
    };
    server.url_for(&namespace, &server.apply_manifest(&namespace, edit).await)
}

/// Passes the lock `job` to a waiter of another client, and returns that client.
async fn pass_the_lock(url: &str) -> Locker {
    let (here, there) = (tasklock::connect(url).await.unwrap(), tasklock::connect(url).await.unwrap());
    let guard = here.acquire("job").await.unwrap();
    let release = async {
        eventually("the other client waits", async || here.inspect("job").await.unwrap().waiters == Some(1)).await;
        guard.release().await.unwrap();
    };
    let (next, ()) = soon("the lock passes on", async { tokio::join!(there.acquire("job"), release) }).await;
    next.unwrap().release().await.unwrap();
    there
}

async fn findings(lock: &Locker) -> Vec<String> {
    lock.findings().await.unwrap().advice.into_iter().map(|advice| advice.found).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_role_causes_no_denial() {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let token = server.apply_manifest(&namespace, str::to_owned).await;
    let denials = || {
        let log = std::fs::read_to_string(server.file("audit.log")).unwrap();
        let is_denial = |line: &&str| line.contains(&namespace) && line.contains(r#""code":403"#);
        log.lines().filter(is_denial).map(str::to_owned).collect::<Vec<_>>()
    };
    let scene = Scene::on(server).at(server.url_for(&namespace, &token));
    use_every_feature(&scene).await;
    scene.locker().await.findings().await.unwrap();
    assert_eq!(denials(), [""; 0]);

    assert!(tasklock::connect(server.url_for("default", &token)).await.is_err());
    eventually("the audit log has a denial", async || !denials().is_empty()).await;
}

#[tokio::test]
async fn the_documented_role_permits_everything() {
    let url = url_with(VERBS).await;
    let lock = pass_the_lock(&url).await;
    assert_eq!(findings(&lock).await, [""; 0]);
    let store = Kubernetes::shared().await.connect(&url).await.store().clone();
    let Write::Written(version) = store.create(&Record::new("a")).await.unwrap().value else { panic!("a conflict") };
    assert!(store.list("", None).await.unwrap().records.iter().any(|record| record.key() == "a"));
    assert!(store.delete("a", &version).await.unwrap());
    soon("the watch ends", store.watch("a", &version, &|_| ())).await.unwrap();
}

#[tokio::test]
async fn get_create_and_update_suffice_for_locks() {
    let lock = pass_the_lock(&url_with("verbs: [get, create, update]").await).await;
    assert_eq!(findings(&lock).await, ["watch", "list", "delete"].map(|verb| format!("no right to {verb} Leases")));
    let error = lock.list("").next().await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("a Role with `list` on `leases`"), "{error}");
}

#[tokio::test]
async fn a_role_may_name_the_only_lease() {
    let url = url_with("verbs: [get, create, update, watch]\n    resourceNames: [job]").await + "&exact_names=job";
    let (log, _gathering) = logged();
    let lock = pass_the_lock(&url).await;
    assert_eq!(log.count("Role"), 0, "{:?}", log.lines());
    assert_eq!(findings(&lock).await, ["list", "delete"].map(|verb| format!("no right to {verb} Leases")));
    let store = Kubernetes::shared().await.connect(&url).await.store().clone();
    assert_matches!(store.create(&Record::new("tasklock:job")).await.unwrap().value, Write::Conflict(_));
}

#[tokio::test]
async fn a_reader_connects_with_a_warning() {
    let url = url_with("verbs: [get]").await;
    let (log, _gathering) = logged();
    let lock = tasklock::connect(url).await.unwrap();
    assert_eq!(log.count("a Role with `update`"), 1, "{:?}", log.lines());
    assert!(lock.inspect("job").await.unwrap().is_free());
    let error = lock.acquire("job").await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("a Role with `create`"), "{error}");
}

#[tokio::test]
async fn a_missing_namespace_or_role_is_named() {
    let server = Kubernetes::shared().await;
    let token = server.apply_manifest(&server.namespace().await, str::to_owned).await;
    for (token, repair) in [(ADMIN, "kubectl create namespace nowhere"), (&token, "a Role with `get`")] {
        let error = tasklock::connect(server.url_for("nowhere", token)).await.unwrap_err();
        assert!(!error.is_retryable() && error.to_string().contains(repair), "{error}");
    }
}
