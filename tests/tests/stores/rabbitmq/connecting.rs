//! Reaching the broker: several hosts, TLS, and passwords that change.

use std::{fs, time::Duration};

use tasklock::{
    LockError, Locker, LossReason, RabbitConfig,
    auth::{Credentials, CredentialsProvider},
    connect,
};
use tasklock_tests::{
    eventually, logged, name,
    servers::{
        Folder, Proxy, Server as _, free_port, make_own_authority,
        rabbitmq::{Broker, locker},
    },
    soon,
};

async fn use_a_lock(lock: &Locker) {
    soon("a lock", lock.acquire(name("job"))).await.unwrap().release().await.unwrap();
}

async fn assert_refused(url: &str, says: &str) {
    let error = connect(url).await.unwrap_err();
    assert!(error.to_string().contains(says) && !error.is_retryable(), "{url}: {error}");
}

async fn add_user(broker: &Broker, user: &str, password: &str) {
    broker.control(&["add_user", user, password]).await;
    broker.control(&["set_permissions", user, ".*", ".*", ".*"]).await;
}

/// The first host refuses connections, the second is silent, and the third fails later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_host_is_tried() {
    let port = Broker::shared().await.port();
    let (silent, failing, last) = (Proxy::to(port).await, Proxy::to(port).await, Proxy::to(port).await);
    silent.hang();
    let hosts = [free_port(), silent.port(), failing.port(), last.port()].map(|port| format!("127.0.0.1:{port}"));
    let lock = connect(format!("amqp://{}?connection_timeout=3000&heartbeat=30", hosts.join(","))).await.unwrap();
    let held = lock.acquire(name("job")).await.unwrap();
    failing.lead_to(free_port());
    failing.cut();
    last.cut();
    assert_eq!(soon("the loss", held.lost()).await, LossReason::SessionClosed);
    use_a_lock(&lock).await;
    assert_eq!((silent.accepted(), last.accepted() > 0), (1, true), "the client must begin with the last good host");

    let error = connect(format!("amqp://u:hunter2@{}?connection_timeout=100", hosts[..2].join(","))).await.unwrap_err();
    let text = format!("{error} {error:?}");
    assert!(error.is_retryable() && text.contains(&hosts[0]) && text.contains(&hosts[1]), "{text}");
    assert!(!text.contains("hunter2"), "{text}");
}

#[tokio::test]
async fn the_certificate_of_the_broker_is_checked() {
    let (broker, (log, _gathering)) = (Broker::shared().await, logged());
    let (untrusted, trusted) = (broker.tls_url_without_authority(), broker.tls_url().replace("?ca=", "?cacertfile="));
    let by_number = trusted.replace("localhost", "127.0.0.1");
    for url in [
        broker.tls_url(),
        format!("{trusted}&verify=verify_peer&fail_if_no_peer_cert=true&auth_mechanism=amqplain&channel_max=20"),
        format!("{by_number}&server_name_indication=localhost"),
        format!("{by_number}&server_name_indication=disable"),
        format!("{untrusted}?verify=verify_none"),
    ] {
        use_a_lock(&locker(&url).await).await;
    }
    assert!(log.lines().join("\n").contains("is not verified"));
    assert_refused(&untrusted, "not signed by a trusted CA").await;
    assert_refused(&format!("{untrusted}?server_name_indication=disable"), "not signed by a trusted CA").await;
    assert_refused(&by_number, "TLS failed").await;
    assert_refused(&broker.url().replace("amqp:", "amqps:"), "does not answer with TLS").await;
    let error = connect(untrusted.replace("amqps:", "amqp:")).await.unwrap_err();
    assert!(error.to_string().contains("write `amqps://`"), "{error}");
}

#[tokio::test]
async fn a_file_of_authorities_replaces_those_of_the_system() {
    let (broker, folder) = (Broker::shared().await, tasklock_tests::servers::Folder::new());
    tasklock_tests::servers::make_own_authority(&folder, "other", "other");
    let trusted = broker.tls_url();
    let (address, of_broker) = trusted.split_once("?ca=").unwrap();
    for (more, answer) in [("", "not signed by a trusted CA"), ("&system_roots=true", "ready")] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_worker"));
        command.env("TASKLOCK_URL", format!("{address}?ca={}{more}", folder.file("other.pem").display()));
        command.env("SSL_CERT_FILE", of_broker.split('&').next().unwrap());
        let said = tasklock_tests::processes::Worker::spawn(command.into()).answer().await;
        assert!(said.contains(answer), "{said}");
    }
}

/// The files are read again for the second connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_logs_in_with_its_certificate() {
    let (broker, folder) = (Broker::shared().await, Folder::new());
    add_user(broker, "client", "unused").await;
    make_own_authority(&folder, "stranger", "client");
    let both = folder.file("both.pem");
    let install = |stem: String| {
        let [certificate, key] = ["pem", "key"].map(|end| fs::read(format!("{stem}.{end}")).unwrap());
        fs::write(&both, [certificate, key].concat()).unwrap();
    };
    let external = format!("{}&auth_mechanism=external", broker.tls_url());
    let apart = format!("{external}&certfile={}&keyfile={}", broker.file("client.pem"), broker.file("client.key"));
    use_a_lock(&locker(&apart).await).await;

    let url = format!("{external}&cert={}", both.display());
    install(broker.file("client"));
    let lock = locker(&url).await;
    install(folder.file("stranger").display().to_string());
    assert_refused(&url, "the server rejected this client's certificate").await;
    broker.control(&["close_all_user_connections", "client", "for the test"]).await;
    let is_refused = |error: LockError| error.is_retryable() && error.to_string().contains("TLS failed");
    eventually("a connection with the other certificate", async || lock.ping().await.is_err_and(is_refused)).await;
    install(broker.file("client"));
    use_a_lock(&lock).await;
}

/// The broker gets the new password before the file does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_in_a_file_can_change() {
    let (broker, folder) = (Broker::shared().await, Folder::new());
    add_user(broker, "rotating", "first").await;
    let file = folder.file("password");
    let url = format!("{}&password_file={}", broker.url().replace("//", "//rotating@"), file.display());
    assert_refused(&url, "cannot read").await;
    fs::write(&file, "first\n").unwrap();
    let lock = locker(&url).await;
    let held = lock.acquire(name("leader")).await.unwrap();

    // The broker does not check a plain password on an open connection.
    fs::write(&file, "hunter2\n").unwrap();
    eventually("update-secret", async || broker.log().contains("user 'rotating' updated secret")).await;
    broker.control(&["change_password", "rotating", "third"]).await;
    held.extend(Duration::from_secs(20)).await.unwrap();
    assert_refused(&url, "rejected this user or password").await;

    broker.control(&["close_all_user_connections", "rotating", "for the test"]).await;
    soon("the loss", held.lost()).await;
    let is_refused = |error: LockError| {
        assert!(error.is_retryable() && !format!("{error} {error:?}").contains("hunter2"), "{error:?}");
        error.to_string().contains("rejected this user or password")
    };
    eventually("a refusal", async || lock.ping().await.is_err_and(is_refused)).await;
    fs::write(&file, "third\n").unwrap();
    use_a_lock(&lock).await;
}

/// A second client, which keeps its first token, shows when the leader's first token has expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_outlives_its_token() {
    const LIFETIME: Duration = Duration::from_secs(10);
    let config = RabbitConfig::from_url(&Broker::shared().await.url()).unwrap();
    let with_tokens = async |valid_for: Duration| {
        let provider = CredentialsProvider::new(move || async move {
            Ok::<_, std::io::Error>(Credentials::new("", Broker::token(LIFETIME).await).valid_for(valid_for))
        });
        Locker::new(config.clone().credentials_from(provider).connect().await.unwrap()).unwrap()
    };
    let (leader, other) = (with_tokens(LIFETIME / 5).await, with_tokens(LIFETIME * 100).await);
    let held = leader.acquire(name("leader")).await.unwrap();
    let (doomed, key) = (other.acquire(name("doomed")).await.unwrap(), name("job"));
    // RabbitMQ 4 ends the connection. RabbitMQ 3 refuses further requests.
    let is_refused = async || {
        tokio::time::sleep(Duration::from_millis(500)).await;
        !doomed.is_held() || other.acquire(format!("{key}:{}", name("new"))).await.is_err()
    };
    eventually("the end of the first tokens", is_refused).await;
    use_a_lock(&leader).await;
    held.extend(LIFETIME).await.unwrap();
}
