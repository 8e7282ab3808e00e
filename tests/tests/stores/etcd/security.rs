//! Logins, rights and TLS on etcd.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use tasklock::{
    auth::{Credentials, CredentialsProvider},
    etcd::EtcdConfig,
    record::RecordStore as _,
};
use tasklock_tests::{
    Scene, eventually, logged, secrets,
    servers::{
        Folder, Remote as _, Server as _, etcd::Etcd, free_port, make_certificates, make_own_authority, make_signed,
        program, run,
    },
    shared::permissions::use_every_feature,
};

use super::{assert_notifies, findings, store, write};

const GRANT: &str = "etcdctl role grant-permission ROLE --prefix readwrite";

fn url(server: &Etcd, login: &str) -> String {
    format!("etcd://{login}@127.0.0.1:{}", server.port())
}

async fn assert_refused(url: &str, message: &str, is_retryable: bool) {
    let error = tasklock::connect(url).await.unwrap_err();
    assert!(error.to_string().contains(message) && error.is_retryable() == is_retryable, "{url}: {error:?}");
}

#[tokio::test]
async fn the_documented_role_is_enough_and_mistakes_name_their_repair() {
    let server = Etcd::with("");
    let early = store(&url(&server, "shop:secret")).await;
    server.demand_login("readwrite");

    let version = write(&early, "job", None).await;
    assert_notifies(&early, "job", &version).await;
    assert_eq!(early.list("", None).await.unwrap().records.len(), 1);
    assert!(early.delete("job", &early.read("job").await.unwrap().value.unwrap().version).await.unwrap());
    assert_eq!(findings(&early).await, "");

    assert_refused(&server.plain_url(), "requires a login", false).await;
    assert_refused(&url(&server, "shop:wrong"), "rejected the user or password", false).await;
    assert_refused(&url(&server, "shop"), "needs a user and a password", false).await;
    assert_refused(&format!("{}/other", url(&server, "shop:secret")), &format!("{GRANT} /other/"), false).await;
}

#[tokio::test]
async fn a_user_who_may_only_read_can_inspect() {
    let server = Etcd::with("");
    server.demand_login("read");
    let root = tasklock::connect(&url(&server, "root:secret")).await.unwrap();
    let _guard = root.acquire("held").await.unwrap();

    let (log, _gathering) = logged();
    let reader = tasklock::connect(&url(&server, "shop:secret")).await.unwrap();
    assert_eq!(log.count(GRANT), 1, "{:?}", log.lines());
    assert_eq!(reader.inspect("held").await.unwrap().holders().count(), 1);
    let error = reader.acquire("free").await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains(GRANT), "{error}");
    assert!(findings(&store(&url(&server, "shop:secret")).await).await.contains(GRANT));
}

#[tokio::test]
async fn an_expired_token_is_replaced_for_writes_and_watches() {
    // Since 3.5, etcd logs an expiry only at this level.
    let server = Etcd::with("--auth-token-ttl=2 --log-level=debug");
    server.demand_login("readwrite");
    let logins = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&logins);
    let provider = CredentialsProvider::new(move || {
        count.fetch_add(1, SeqCst);
        async { Ok::<_, std::io::Error>(Credentials::new("shop", "secret")) }
    });
    let lock = EtcdConfig::from_url(&server.plain_url()).unwrap().credentials_from(provider).connect().await.unwrap();
    let expiry = async || {
        let before = server.process.log().matches("deleted a simple token").count();
        eventually("a token expires", async || server.process.log().matches("deleted a simple token").count() > before)
            .await;
    };
    expiry().await;
    let version = write(lock.store(), "job", None).await;
    expiry().await;
    assert_notifies(lock.store(), "job", &version).await;
    assert!(logins.load(SeqCst) >= 3);
}

#[tokio::test]
async fn a_changed_password_is_an_outage_until_its_file_changes() {
    let server = Etcd::with("");
    server.demand_login("readwrite");
    let file = server.process.folder().file("password");
    fs::write(&file, "secret\n").unwrap();
    let store = store(&format!("{}?password_file={}", url(&server, "shop"), file.display())).await;

    for words in ["user delete shop", "user add shop:changed", "user grant-role shop locks"] {
        server.ctl(&format!("--user=root:secret {words}"));
    }
    let error = store.read("job").await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("rejected the user or password"), "{error}");
    fs::write(&file, "changed\n").unwrap();
    eventually("the new password is used", async || store.read("job").await.is_ok()).await;
}

#[tokio::test]
async fn tls_checks_both_sides_and_a_certificate_can_be_the_login() {
    let (folder, plain, port) = (Folder::new(), free_port(), free_port());
    make_certificates(&folder);
    make_signed(&folder, "server", "etcd", Some("subjectAltName=IP:127.0.0.1"));
    make_signed(&folder, "client", "shop", Some("extendedKeyUsage=clientAuth"));
    make_own_authority(&folder, "other", "other");
    let files = folder.path().display().to_string();
    let flags = format!(
        "--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{port} --cert-file=server.pem --key-file=server.key \
         --trusted-ca-file=ca.pem --client-cert-auth --enable-grpc-gateway=false"
    );
    let server = Etcd::in_folder(folder, plain, &flags);
    server.demand_login("readwrite");
    let (host, client) = (format!("127.0.0.1:{port}"), format!("cert={files}/client.pem&key={files}/client.key"));

    let trusting = store(&format!("etcds://{host}?ca={files}/ca.pem&{client}")).await;
    let version = write(&trusting, "job", None).await;
    assert_notifies(&trusting, "job", &version).await;
    assert!(trusting.time().await.unwrap().is_some());

    let (log, _gathering) = logged();
    store(&format!("etcds://{host}?{client}#insecure")).await;
    assert_eq!(log.count("is not verified"), 1);

    assert_refused(&format!("etcds://{host}?ca={files}/other.pem&{client}"), "not signed by a trusted CA", false).await;
    assert_refused(&format!("etcds://{host}?ca={files}/missing.pem"), "cannot read", false).await;
    for (url, repair) in [
        (format!("etcds://{host}?ca={files}/ca.pem"), "`cert=` and `key=`"),
        (format!("etcd://{host}"), "`etcds://`"),
        (format!("etcds://127.0.0.1:{plain}?ca={files}/ca.pem"), "`etcd://`"),
    ] {
        let error = tasklock::connect(&url).await.unwrap_err();
        assert!(error.to_string().contains(repair), "{url}: {error}");
    }
}

#[tokio::test]
async fn passwords_are_never_shown() {
    let server = Etcd::with("");
    server.demand_login("readwrite");
    let templates = ["", "/folder?timeout=5s"].map(|rest| format!("{}{rest}", url(&server, "shop:PASSWORD")));
    secrets::are_never_shown(&templates, server.port(), EtcdConfig::from_url).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_role_causes_no_denial() {
    let server = Etcd::start().await;
    server.demand_login("readwrite");
    let has_denied = || {
        let metrics =
            run(program("curl").args(["--noproxy", "*", &format!("http://127.0.0.1:{}/metrics", server.port())]));
        metrics.lines().any(|line| line.contains(r#"grpc_code="PermissionDenied""#) && !line.ends_with(" 0"))
    };
    let url = url(&server, "shop:secret");
    use_every_feature(&Scene::on(&server).at(&url)).await;
    assert!(!has_denied(), "{}", server.process.log());
    assert!(tasklock::connect(format!("{url}/other")).await.is_err() && has_denied());
}
