//! Jobs whose rights vanish for a moment, or whose namespace allows no further Lease.

use std::time::UNIX_EPOCH;

use serde_json::json;
use tasklock::locks::Once;
use tasklock_tests::{
    eventually, logged,
    servers::{Server as _, kubernetes::Kubernetes},
};

#[tokio::test]
async fn a_job_runs_once_if_its_rights_are_gone_when_it_ends() {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let url = server.url_for(&namespace, &server.apply_manifest(&namespace, str::to_owned).await);
    let bindings = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/rolebindings");
    let path = format!("{bindings}/tasklock");
    let mut binding = server.request("GET", &path, String::new()).await.unwrap();
    binding["metadata"] = json!({ "name": "tasklock" });

    let (lock, (log, _gathering)) = (tasklock::connect(url).await.unwrap(), logged());
    let job = lock.once("job", UNIX_EPOCH);
    let loses_its_rights = async {
        server.request("DELETE", &path, String::new()).await.unwrap();
        eventually("the rights are gone", async || lock.inspect("job").await.is_err()).await;
    };
    let restore = async {
        eventually("the recording is refused", async || log.count("the store rejected the call") > 0).await;
        server.create(&bindings, binding).await;
    };
    assert_eq!(tokio::join!(job.run(loses_its_rights), restore).0.unwrap(), Once::Ran(()));
    assert_eq!(job.run(async {}).await.unwrap(), Once::Done);
}

#[tokio::test]
async fn no_job_runs_if_a_quota_forbids_its_record() {
    let server = Kubernetes::shared().await;
    let namespace = server.namespace().await;
    let url = server.url_for(&namespace, &server.apply_manifest(&namespace, str::to_owned).await);
    let lock = tasklock::connect(url).await.unwrap();
    lock.synchronized("job", async {}).await.unwrap();

    // No controller runs here, so the test fills in the status.
    let (quotas, none) =
        (format!("/api/v1/namespaces/{namespace}/resourcequotas"), json!({ "count/leases.coordination.k8s.io": "0" }));
    let mut quota = server.create(&quotas, json!({ "metadata": { "name": "full" }, "spec": { "hard": none } })).await;
    quota["status"] = json!({ "hard": none, "used": none });
    server.request("PUT", &format!("{quotas}/full/status"), quota.to_string()).await.unwrap();
    eventually("the quota is in force", async || lock.acquire_if_free(tasklock_tests::name("new")).await.is_err())
        .await;

    let error = lock.once("job", UNIX_EPOCH).run(async { panic!("the job must not run") }).await.unwrap_err();
    assert!(error.to_string().contains("quota"), "{error}");
}
