//! What tasklock stores in a Lease, and what it leaves alone.

use std::assert_matches;

use serde_json::json;
use tasklock::record::{Record, RecordStore as _, Write, name_of};
use tasklock_tests::servers::{
    Records as _, Server as _,
    kubernetes::{ADMIN, Kubernetes, leases},
};

#[tokio::test]
async fn a_lease_of_another_program_keeps_its_fields_and_is_never_deleted() {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let metadata =
        json!({ "name": "job", "labels": { "team": "a" }, "annotations": { "note": "b" }, "finalizers": ["a.b/c"] });
    server.create(&leases(&namespace), json!({ "metadata": metadata, "spec": { "leaseTransitions": 7 } })).await;
    let url = server.url_for(&namespace, ADMIN) + "&exact_names=other,job";
    let store = server.connect(&url).await.store().clone();
    assert_eq!(store.list("", None).await.unwrap().records, []);

    let lock = tasklock::connect(url + "&ttl=20500ms").await.unwrap();
    let guard = lock.acquire("job").await.unwrap();
    let lease = server.lease(&namespace, "job").await.unwrap();
    assert_eq!(lease["metadata"]["labels"], json!({ "team": "a", "tasklock/name": "exact" }));
    assert_eq!(lease["metadata"]["annotations"]["note"], "b");
    assert_eq!(lease["metadata"]["finalizers"], metadata["finalizers"]);
    assert_eq!([&lease["spec"]["leaseTransitions"], &lease["spec"]["leaseDurationSeconds"]], [8, 22]);
    assert_eq!(lock.list("").next().await.unwrap().unwrap().len(), 1);
    guard.release().await.unwrap();

    let stored = store.read("tasklock:job").await.unwrap().value.unwrap();
    assert!(!store.delete("tasklock:job", &stored.version).await.unwrap());
    let lease = server.lease(&namespace, "job").await.unwrap();
    assert!(lease["spec"]["holderIdentity"].is_null() && lease["metadata"]["deletionTimestamp"].is_null(), "{lease}");
}

#[tokio::test]
async fn two_keys_never_share_a_lease() {
    let server = Kubernetes::shared().await;
    let hashed = name_of("a:report");
    let url = format!("{}&exact_names=job,{hashed}", server.url_for(&server.namespace().await, ADMIN));
    let with_prefix = async |prefix| tasklock::connect(format!("{url}&prefix={prefix}")).await.unwrap();
    let (a, b) = (with_prefix("a").await, with_prefix("b").await);
    for (first, second, lock) in [("job", "job", &b), ("report", &hashed, &a)] {
        a.acquire(first).await.unwrap().release().await.unwrap();
        let error = lock.acquire(second).await.unwrap_err();
        let named = format!("belongs to the key \"a:{first}\"");
        assert!(!error.is_retryable() && error.to_string().contains(&named), "{error}");
    }
}

#[tokio::test]
async fn a_list_has_pages_and_only_valid_records() {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let store = server.connect(&server.url_for(&namespace, ADMIN)).await.store().clone();
    for (name, label, text) in
        [("broken", "tasklock/name", "{".to_owned()), ("copy", "other", Record::new("copy").encode())]
    {
        let metadata =
            json!({ "name": name, "labels": { label: "hashed" }, "annotations": { "tasklock/record": text } });
        server.create(&leases(&namespace), json!({ "metadata": metadata })).await;
    }
    for key in 0..201 {
        assert_matches!(store.create(&Record::new(key.to_string())).await.unwrap().value, Write::Written(_));
    }
    let first = store.list("", None).await.unwrap();
    let second = store.list("", Some(&first.next.unwrap())).await.unwrap();
    assert_eq!((first.records.len() + second.records.len(), second.next), (201, None));
}
