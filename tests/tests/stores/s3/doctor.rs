//! Users with few rights, and the advice about a bucket.

use std::{
    assert_matches,
    sync::{Arc, Mutex},
};

use object_store::aws::AwsCredential;
use tasklock::{record::RecordStore as _, s3::S3Lock};
use tasklock_tests::{
    Scene,
    servers::{
        Records as _, Remote as _, Server as _,
        s3::{KEY, Message, Minio, SECRET, send_as, url},
    },
    shared::permissions::use_every_feature,
    soon, status, text,
};

/// The policy of the manual, for the folder `locks/team`.
fn documented_policy() -> String {
    let block =
        include_str!("../../../../docs/stores/s3.md").split_once("```json").unwrap().1.split("```").next().unwrap();
    block.replace("locks/*", "team/*").replace(":::acme", ":::locks")
}

/// Runs a command with the rights of this policy, and returns its status and all its output.
async fn run(scene: &Scene<'_>, policy: &str, words: &str) -> (i32, String) {
    let keys = Minio::shared().await.keys_with(policy).await;
    let output = soon(words, scene.command(words).envs(keys).output()).await.unwrap();
    (status(&output), text(&output.stdout) + &text(&output.stderr))
}

async fn scene() -> Scene<'static> {
    Scene::on(Minio::shared().await).at(url("locks/team", Minio::shared().await.port()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_policy_causes_no_denial() {
    let server = Minio::shared().await;
    let [key, secret, token] = server.keys_with(&documented_policy()).await.map(|(_, value)| value);
    let denials = Arc::new(Mutex::new(Vec::new()));
    let noted = denials.clone();
    // The gateway signs as the user, because an address cannot have a session token.
    let gateway = server.gateway(move |request| {
        let keys = AwsCredential { key_id: key.clone(), secret_key: secret.clone(), token: Some(token.clone()) };
        let (noted, line) = (noted.clone(), request.line.clone());
        async move {
            let reply = send_as(&keys, server.port(), request).await;
            noted.lock().unwrap().extend((reply.status() == 403).then_some(line));
            Some(reply)
        }
    });
    let gateway = gateway.await;
    let address = |folder| url(&format!("{KEY}:{SECRET}@locks/{folder}"), gateway.port());
    use_every_feature(&Scene::on(server).at(address("team"))).await;
    assert_eq!(*denials.lock().unwrap(), [""; 0]);
    assert!(tasklock::connect(address("other")).await.is_err() && !denials.lock().unwrap().is_empty());
}

#[tokio::test]
async fn doctor_names_the_optional_permissions() {
    let (scene, policy) = (scene().await, documented_policy());
    let (_, output) = run(&scene, &policy, "doctor").await;
    assert!(!output.contains("no right") && !output.contains("not allowed"), "{output}");
    for right in ["s3:GetLifecycleConfiguration", "s3:GetBucketVersioning"] {
        assert!(output.contains(&format!("the check needs the right {right}")), "{output}");
    }
}

#[tokio::test]
async fn a_reader_can_inspect_and_is_warned() {
    let (scene, server) = (scene().await, Minio::shared().await);
    let policy = documented_policy().replace("s3:PutObject", "s3:GetObjectTagging");
    let lock = scene.locker_at(&server.url()).await;
    let _guard = lock.acquire("job").await.unwrap();
    let (status, output) = run(&scene, &policy, "ls").await;
    assert!(status == 0 && output.contains("job") && output.contains("cannot acquire locks"), "{output}");
    for words in ["run other --try -- true", "doctor"] {
        let (status, output) = run(&scene, &policy, words).await;
        assert!(status != 0 && output.contains("allow s3:PutObject"), "{words}: {output}");
    }
}

#[tokio::test]
async fn other_missing_rights_are_named() {
    let scene = scene().await;
    let policy = documented_policy().replace("s3:GetObject", "s3:GetObjectTagging");
    Minio::shared().await.client().await;
    let (status, output) = run(&scene, &policy, "run job --try -- true").await;
    assert!(status != 0 && output.contains("allow s3:GetObject"), "{output}");

    let policy = documented_policy().replace(r#"["team/*"]"#, r#"["other/*"]"#);
    for words in ["ls", "doctor"] {
        let (status, output) = run(&scene, &policy, words).await;
        assert!(status != 0 && output.contains("s3:ListBucket"), "{words}: {output}");
    }
}

async fn findings(backend: &S3Lock) -> Vec<String> {
    backend.store().findings().await.unwrap().advice.into_iter().map(|advice| advice.found).collect()
}

#[tokio::test]
async fn rules_that_delete_locks_and_endless_versions_are_found() {
    let server = Minio::shared().await;
    let bucket = server.bucket().await;
    let backend = server.connect(&url(&format!("{KEY}:{SECRET}@{bucket}/a/b"), server.port())).await;
    assert_eq!(findings(&backend).await, [""; 0]);

    let rule = |id: &str, status: &str, filter: &str, action: &str| {
        format!("<Rule><ID>{id}</ID><Status>{status}</Status>{filter}{action}</Rule>")
    };
    let set = async |rules: &[String]| {
        let rules = format!("<LifecycleConfiguration>{}</LifecycleConfiguration>", rules.concat());
        server.put(&format!("/{bucket}?lifecycle"), &rules).await;
    };
    let below = |prefix: &str| format!("<Filter><Prefix>{prefix}</Prefix></Filter>");
    let expire = "<Expiration><Days>30</Days></Expiration>";
    set(&[
        rule("all", "Enabled", "<Filter/>", expire),
        rule("parent", "Enabled", "<Prefix>a/</Prefix>", expire),
        rule("names", "Enabled", &below("a/b/tasklock-"), expire),
        rule("off", "Disabled", &below("a/"), expire),
        rule("beside", "Enabled", &below("a/bc/"), expire),
        rule("deeper", "Enabled", &below("a/b/c/"), expire),
        rule("tagged", "Enabled", "<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>", expire),
    ])
    .await;
    let found = findings(&backend).await;
    assert_eq!(found.iter().filter_map(|text| text.split('`').nth(1)).collect::<Vec<_>>(), ["all", "parent", "names"]);

    let versions = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    server.put(&format!("/{bucket}?versioning"), versions).await;
    let prune = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>";
    set(&[rule("prune", "Enabled", &below("other/"), prune)]).await;
    assert_eq!(findings(&backend).await, ["the bucket keeps old versions for ever"]);
    set(&[rule("prune", "Enabled", &below("a/b/"), prune)]).await;
    assert_eq!(findings(&backend).await, [""; 0]);
}

/// MinIO has no classes of storage, so the gateway makes up the rules.
#[tokio::test]
async fn rules_that_leave_records_readable_are_no_fault() {
    let server = Minio::shared().await;
    let moving =
        |class| format!("<ID>{class}</ID><Transition><Days>30</Days><StorageClass>{class}</StorageClass></Transition>");
    let large = "<ObjectSizeGreaterThan>104857600</ObjectSizeGreaterThan>";
    let expiring = |filter| format!("<Filter>{filter}</Filter><Expiration><Days>1</Days></Expiration>");
    let rules = [
        moving("STANDARD_IA"),
        moving("GLACIER"),
        expiring(large.to_owned()),
        expiring(format!("<And><Prefix>te</Prefix>{large}</And>")),
    ];
    let rules = rules.map(|rule| format!("<Rule><Status>Enabled</Status>{rule}</Rule>")).concat();
    let body = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
    let made_up = Message { line: "HTTP/1.1 200 OK".to_owned(), body, ..Message::refusal(200, "") };
    let serve = move |request: Message| {
        let made_up = request.target().ends_with("?lifecycle").then(|| made_up.clone());
        async move { if made_up.is_some() { made_up } else { Some(server.send(request).await) } }
    };
    let gateway = server.gateway(serve).await;
    let found = findings(&server.connect(&server.url_at(gateway.port())).await).await;
    assert_matches!(&found[..], [one] if one.contains("`GLACIER`"));
}

#[tokio::test]
async fn replies_without_a_date_are_found() {
    let server = Minio::shared().await;
    let undated = move |request: Message| async move {
        let mut reply = server.send(request).await;
        reply.headers.remove("date");
        Some(reply)
    };
    let gateway = server.gateway(undated).await;
    let backend = server.connect(&server.url_at(gateway.port())).await;
    assert_eq!(findings(&backend).await, ["the replies of the server have no header Date"]);
}
