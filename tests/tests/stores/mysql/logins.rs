//! Passwords, sockets and TLS on MySQL.

use std::{
    fs, io,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use tasklock::{
    auth::{Credentials, CredentialsProvider},
    mysql::MySqlConfig,
    record::RecordStore as _,
};
use tasklock_tests::{
    logged, saved, secrets,
    servers::{
        Folder, Proxy, Records as _, Remote as _, Server as _, make_certificates, make_own_authority, make_signed,
        mysql::MySql,
    },
};

use super::{assert_says, refusal};

#[tokio::test]
async fn no_output_shows_a_password() {
    let server = MySql::shared().await;
    let place = format!("127.0.0.1:{}/shop", server.port());
    let templates =
        [format!("mysql://service:PASSWORD@{place}?table=locks"), format!("mariadb://app:PASSWORD@{place}")];
    secrets::are_never_shown(&templates, server.port(), MySqlConfig::from_url).await;
    // The server repeats the user.
    let message = refusal(&format!("mysql://{}@{place}", secrets::MARK)).await;
    assert!(message.contains("access denied") && !secrets::has_mark(&message), "{message}");
}

#[tokio::test]
async fn each_new_connection_gets_the_present_password() {
    let (server, folder) = (MySql::shared().await, Folder::new());
    server.user("rotating", "ALL ON shop.tasklock");
    let (proxy, file) = (Proxy::to(server.port()).await, folder.file("password"));
    let url = format!("mysql://rotating@127.0.0.1:{}/shop", proxy.port());
    let with_file = format!("{url}?password_file={}", file.display());
    assert_says(&refusal(&with_file).await, "cannot read");
    fs::write(&file, "wrong\n").unwrap();
    assert_says(&refusal(&with_file).await, "access denied");

    fs::write(&file, "secret\n").unwrap();
    let password = Arc::new(Mutex::new("secret"));
    let provider = CredentialsProvider::new({
        let password = password.clone();
        move || std::future::ready(io::Result::Ok(Credentials::new("", *password.lock().unwrap())))
    });
    let provided = MySqlConfig::from_url(&url).unwrap().credentials_from(provider).connect().await.unwrap();
    let clients = [server.connect(&with_file).await, provided];

    server.admin("ALTER USER rotating IDENTIFIED BY 'n@w/#'");
    proxy.cut();
    for client in &clients {
        let error = client.store().read("key").await.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("access denied"), "{error}");
    }
    fs::write(&file, "n@w/#").unwrap();
    *password.lock().unwrap() = "n@w/#";
    for client in &clients {
        client.store().read("key").await.unwrap();
    }
}

#[tokio::test]
async fn connecting_takes_few_requests() {
    let (proxy, requests) = Proxy::counting(MySql::shared().await.port()).await;
    let url = format!("mysql://service:secret@127.0.0.1:{}/shop?ssl-mode=disabled", proxy.port());
    let _client = MySqlConfig::from_url(&url).unwrap().connect().await.unwrap();
    assert!(requests.load(Relaxed) <= 5, "{requests:?}");
}

#[tokio::test]
async fn a_blocked_account_is_no_outage() {
    let server = MySql::with(Folder::new(), &["--max-password-errors=1"]);
    assert_says(&refusal(&server.url().replace("secret", "wrong")).await, "access denied");
    assert_says(&refusal(&server.url()).await, "wrong passwords have blocked the account");
}

#[tokio::test]
async fn a_socket_replaces_the_host() {
    let socket = MySql::shared().await.folder().file("socket");
    let lock = tasklock::connect(format!("mysql://service:secret@/shop?socket={}", socket.display())).await.unwrap();
    lock.ping().await.unwrap();
}

#[tokio::test]
async fn each_mode_of_tls_checks_what_the_client_mysql_checks() {
    let (server, folder) = (MySql::shared().await, Folder::new());
    let by_number = server.user("encrypted", "ALL ON shop.tasklock");
    server.admin("ALTER USER encrypted REQUIRE SSL");
    let by_name = by_number.replace("127.0.0.1", "localhost");
    make_own_authority(&folder, "other", "other");
    let [ca, other] = [server.folder().file("ca.pem"), folder.file("other.pem")].map(|file| file.display().to_string());
    for url in [
        by_number.clone(),
        format!("{by_number}?ssl-mode=required"),
        format!("{by_number}?ssl-mode=REQUIRED&ssl-ca={other}"),
        format!("{by_number}?ssl-ca={ca}"),
        format!("{by_name}?ssl-mode=VERIFY_IDENTITY&ssl-ca={ca}"),
    ] {
        server.connect(&url).await;
    }
    for (url, says) in [
        (format!("{by_number}?ssl-mode=DISABLED"), "may also need `ssl-mode`"),
        (format!("{by_number}?ssl-ca={other}"), "not signed by a trusted CA"),
        (format!("{by_name}?ssl-mode=VERIFY_IDENTITY&ssl-ca={other}"), "not signed by a trusted CA"),
        (format!("{by_name}?ssl-mode=VERIFY_IDENTITY"), "`ssl-ca`"),
        (format!("{by_number}?ssl-mode=VERIFY_IDENTITY&ssl-ca={ca}"), "not valid for name"),
        (format!("{by_number}?ssl-ca={ca}.missing"), "cannot read"),
        (format!("{by_number}?ssl-ca=/dev/zero"), "larger than the limit"),
    ] {
        assert_says(&refusal(&url).await, says);
    }
    #[cfg(feature = "cli")]
    tasklock_tests::shared::command::assert_missing_authorities_are_named(&format!(
        "{by_name}?ssl-mode=VERIFY_IDENTITY"
    ))
    .await;
}

/// The proxy answers the first message of TLS with an alert, as an attacker could.
#[tokio::test]
async fn a_failed_handshake_does_not_lead_to_plain_text() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    const HANDSHAKE_FAILURE: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];
    let server = MySql::shared().await;
    let proxy = Proxy::with(server.port(), |mut client, mut server| async move {
        let mut bytes = [0; 4096];
        let greeting = server.read(&mut bytes).await.unwrap();
        client.write_all(&bytes[..greeting]).await.unwrap();
        // The request for TLS has 36 bytes, and the handshake follows.
        client.read_exact(&mut bytes[..37]).await.unwrap();
        client.write_all(&HANDSHAKE_FAILURE).await.unwrap();
        _ = client.read_to_end(&mut Vec::new()).await;
    });
    let proxy = proxy.await;
    assert_says(&refusal(&server.url_at(proxy.port())).await, "write `ssl-mode=DISABLED`");
    assert_eq!(proxy.accepted(), 1);

    let mut mariadb = tokio::process::Command::from(tasklock_tests::servers::program("mariadb"));
    mariadb.args([
        "--no-defaults",
        "--ssl",
        "--host=127.0.0.1",
        "--user=service",
        "--password=secret",
        "--execute=DO 1",
    ]);
    let refused = mariadb.arg(format!("--port={}", proxy.port())).output().await.unwrap();
    assert!(!refused.status.success() && proxy.accepted() == 2, "{refused:?}");
}

#[tokio::test]
async fn the_old_tls_of_a_server_is_named() {
    for (extension, options, says) in [
        (Some("subjectAltName=DNS:localhost"), &["--tls-version=TLSv1.2", "--ssl-cipher=AES128-SHA"][..], "with ECDHE"),
        (None, &[], "X.509 version 3"),
    ] {
        let folder = Folder::for_server();
        make_certificates(&folder);
        make_signed(&folder, "server", "localhost", extension);
        let mut openssl = tasklock_tests::servers::program("openssl");
        let shown = openssl.args(["x509", "-text", "-in"]).arg(folder.file("server.pem")).output().unwrap();
        // OpenSSL 3.2 and later make version 3 even without an extension.
        if extension.is_none() && !tasklock_tests::text(&shown.stdout).contains("Version: 1") {
            continue;
        }
        let files = [("cert", "server.pem"), ("key", "server.key")];
        let files = files.map(|(option, file)| format!("--ssl-{option}={}", folder.file(file).display()));
        let server = MySql::with(folder, &[&files.each_ref().map(String::as_str), options].concat());
        let (relay, logins) = Proxy::searching(server.port(), "service").await;
        let url = server.url_at(relay.port());
        for query in ["", "?ssl-mode=REQUIRED"] {
            let message = refusal(&format!("{url}{query}")).await;
            assert_says(&message, says);
            assert_says(&message, "`ssl-mode=DISABLED`");
            assert!(!message.contains("client") && logins.load(Relaxed) == 0, "{message}");
        }
        server.connect(&format!("{url}?ssl-mode=DISABLED")).await;
        assert!(logins.load(Relaxed) > 0);
    }
}

/// The relay replaces the question for a cluster, so that the server answers as MySQL 5.7 or 8.0 does in a group.
#[tokio::test]
async fn group_replication_gets_its_consistency_only_if_the_server_has_that_setting() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
    const OF_5_7: &str = "SELECT 'group_replication_group_name', 'a'";
    const OF_8_0: &str = "SELECT 'group_replication_group_name', 'a' UNION SELECT 'group_replication_consistency', 'b'";
    const QUESTION: &[u8] = b"SHOW SESSION VARIABLES";
    let server = MySql::shared().await;
    for answer in [OF_5_7, OF_8_0] {
        let (observer, settings) = Proxy::searching(server.port(), "SET SESSION group_replication_consistency").await;
        let relay = Proxy::with(observer.port(), move |client, server| async move {
            let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
                (client.into_split(), server.into_split());
            let rewrite = async {
                let mut bytes = vec![0; 65_536];
                while let Ok(length @ 1..) = from_client.read(&mut bytes).await {
                    if let Some(at) = bytes[..length].windows(QUESTION.len()).position(|part| part == QUESTION) {
                        bytes[at..length].copy_from_slice(format!("{answer:0$}", length - at).as_bytes());
                    }
                    _ = to_server.write_all(&bytes[..length]).await;
                }
            };
            tokio::select! { () = rewrite => {}, _ = copy(&mut from_server, &mut to_client) => {} }
        });
        let relay = relay.await;
        let config = MySqlConfig::from_url(&format!("{}?ssl-mode=DISABLED", server.url_at(relay.port()))).unwrap();
        let connected = config.connect().await;
        assert_eq!(settings.load(Relaxed) > 0, answer == OF_8_0);
        assert!(connected.is_ok() || answer == OF_8_0, "{connected:?}");
    }
}

#[tokio::test]
async fn a_client_presents_its_last_valid_certificate() {
    let server = MySql::shared().await;
    let (proxy, folder) = (Proxy::to(server.port()).await, server.folder());
    server.user("certified", "ALL ON shop.tasklock");
    server.admin("ALTER USER certified REQUIRE SUBJECT '/CN=client'");
    make_signed(folder, "client", "client", Some("extendedKeyUsage=clientAuth"));
    let url = server.url_at(proxy.port()).replacen("service", "certified", 1);
    assert_says(&refusal(&url).await, "`ssl-cert`");
    let with_key =
        |key| format!("{url}?ssl-cert={}&ssl-key={}", folder.file("client.pem").display(), folder.file(key).display());
    assert_says(&refusal(&with_key("server.key")).await, "do not match");
    let client = server.connect(&with_key("client.key")).await;

    let (log, _gathering) = logged();
    fs::write(folder.file("client.key"), "").unwrap();
    proxy.cut();
    client.store().read("key").await.unwrap();
    assert_eq!(log.count("using the last valid certificates"), 1, "{log:?}");
}

#[tokio::test]
async fn certificates_work_as_people_save_them() {
    let (server, folder) = (MySql::shared().await, Folder::new());
    let url = server.user("saving", "ALL ON shop.tasklock");
    server.admin("ALTER USER saving REQUIRE X509");
    // Another test signs with the files of the server at the same time.
    for file in ["ca.pem", "ca.key"] {
        fs::copy(server.folder().file(file), folder.file(file)).unwrap();
    }
    make_signed(&folder, "client", "client", Some("extendedKeyUsage=clientAuth"));
    for save in saved::FORMS {
        let parameters =
            [("ssl-ca", "ca.pem"), ("ssl-cert", "client.pem"), ("ssl-key", "client.key")].map(|(name, file)| {
                fs::write(folder.file(name), save(&fs::read_to_string(folder.file(file)).unwrap())).unwrap();
                format!("{name}={}", folder.file(name).display())
            });
        server.connect(&format!("{url}?{}", parameters.join("&"))).await;
    }
}

#[cfg(feature = "stress")]
mod long {
    use std::time::Duration;

    use tasklock_tests::{
        Scene,
        servers::{HOST_NAME, free_port},
        shared::addresses::connect_by_name,
    };

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_slow_login_finishes_although_the_second_address_denies_the_user() {
        let first = MySql::shared().await;
        first.user("of_first", "ALL ON shop.tasklock");
        // The handshake and the login have two replies, so they outlast their head start of 2 s.
        let slow = Proxy::delaying(first.port(), Duration::from_millis(1_500)).await;
        let second = MySql::start().await;
        let port = free_port();
        let url = format!("mysql://of_first:secret@{HOST_NAME}:{port}/shop?ssl-mode=disabled");
        connect_by_name(&Scene::on(first).at(url), port, [slow.port(), second.port()]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_client_keeps_its_connections() {
    let server = MySql::shared().await;
    let proxy = Proxy::to(server.port()).await;
    let lock = tasklock::connect(format!("{}?connections=4", server.url_at(proxy.port()))).await.unwrap();
    let work = async |task: u32| {
        for _ in 0..20 {
            lock.synchronized(format!("keeps-connections:{task}"), async {}).await.unwrap();
        }
    };
    futures_util::future::join_all((0..16).map(work)).await;
    assert!(proxy.accepted() <= 5, "{} logins", proxy.accepted());
}
