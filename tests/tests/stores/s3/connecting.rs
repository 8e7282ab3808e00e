//! The checks at `connect`, keys, TLS and proxies.

use std::{
    assert_matches, fs,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use tasklock::{__private::connect::Address, LockError, record::RecordStore as _, s3::S3Config};
use tasklock_tests::{
    Scene, logged, secrets,
    servers::{
        Folder, Proxy, Records as _, Remote as _, Server as _, free_port, make_own_authority, make_signed,
        s3::{KEY, Message, Minio, SECRET, url},
    },
    soon, status, text,
};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};

async fn failure(url: &str) -> LockError {
    soon("`connect` ends", tasklock::connect(url)).await.unwrap_err()
}

pub(super) async fn assert_refused(url: &str, advice: &str) {
    let error = failure(url).await;
    assert!(!error.is_retryable() && error.to_string().contains(advice), "{error}");
}

#[tokio::test]
async fn a_server_that_ignores_a_condition_is_refused() {
    let server = Minio::shared().await;
    for ignored in [&["if-match"][..], &["if-none-match"], &["if-match", "if-none-match"]] {
        let strip = move |mut request: Message| {
            request.headers.retain(|name, _| !ignored.contains(&name.as_str()));
            async move { Some(server.send(request).await) }
        };
        let (gateway, bucket) = (server.gateway(strip).await, server.bucket().await);
        assert_refused(&url(&format!("{KEY}:{SECRET}@{bucket}"), gateway.port()), "ignores conditional writes").await;
    }
}

/// A 409 says that two writes have overlapped, and not that one of them has succeeded.
#[tokio::test]
async fn one_failed_write_does_not_stop_the_check() {
    let server = Minio::shared().await;
    for (condition, status) in [("if-none-match", 409), ("if-match", 409), ("if-match", 500)] {
        let has_failed = AtomicBool::new(false);
        let fail_once = move |request: Message| {
            let fails = request.headers.contains_key(condition) && !has_failed.swap(true, SeqCst);
            async move { Some(if fails { Message::refusal(status, "Once") } else { server.send(request).await }) }
        };
        let (gateway, bucket) = (server.gateway(fail_once).await, server.bucket().await);
        server.connect(&url(&format!("{KEY}:{SECRET}@{bucket}"), gateway.port())).await;
    }
}

#[tokio::test]
async fn mistakes_are_named_with_their_repair() {
    let server = Minio::shared().await;
    let port = server.port();
    assert_refused(&url(&format!("{KEY}:{SECRET}@missing"), port), "aws s3 mb").await;
    assert_refused(&url(&format!("{KEY}:wrong@locks"), port), "rejected the credentials from the address").await;
    assert_refused(&url(&format!("nobody:{SECRET}@locks"), port), "rejected the credentials from the address").await;
    assert_refused(&url(&format!("{KEY}%0A:{SECRET}@locks"), port), "line break").await;

    let mut moved = Message::refusal(301, "PermanentRedirect");
    moved.headers.insert("x-amz-bucket-region".to_owned(), "eu-west-1".to_owned());
    for (reply, advice) in [
        (moved, "write `region=eu-west-1`"),
        (Message::refusal(403, "AccessDenied"), "s3:ListBucket"),
        (Message::refusal(404, ""), "`endpoint`"),
    ] {
        let gateway = server.gateway(move |_| std::future::ready(Some(reply.clone()))).await;
        assert_refused(&server.url_at(gateway.port()), advice).await;
    }

    let error = failure(&server.url_at(free_port())).await;
    assert!(error.is_retryable() && error.to_string().contains("cannot reach S3 at 127.0.0.1:"), "{error}");
}

#[tokio::test]
async fn setters_override_the_address() {
    let server = Minio::shared().await;
    let config = S3Config::from_url(&url("nobody:wrong@locks", free_port())).unwrap();
    let config = config.keys(KEY, SECRET).endpoint(format!("http://127.0.0.1:{}/", server.port()));
    assert_matches!(config.clone().region("no region").connect().await, Err(LockError::InvalidOption(_)));
    config.connect().await.unwrap();
}

#[tokio::test]
async fn a_new_secret_in_the_file_needs_no_restart() {
    let (server, folder) = (Minio::shared().await, Folder::new());
    let file = folder.file("secret");
    let address = format!("{}&password_file={}", url(&format!("{KEY}@locks"), server.port()), file.display());
    assert_refused(&address, "cannot read").await;
    fs::write(&file, format!("{SECRET}\n")).unwrap();
    let backend = server.connect(&address).await;
    for (secret, works) in [("wrong", false), (SECRET, true), ("", true)] {
        fs::write(&file, secret).unwrap();
        assert_eq!(backend.store().read("key").await.is_ok(), works, "{secret}");
    }
}

#[tokio::test]
async fn keys_and_endpoint_may_come_from_the_environment() {
    let scene = Scene::on(Minio::shared().await).at("s3://locks/team");
    let mut command = scene.command("run job --try -- true");
    // `object_store` would obey the second variable.
    command.env("AWS_PROFILE", "unused").env("AWS_CONDITIONAL_PUT", "disabled");
    let output = soon("the command ends", command.output()).await.unwrap();
    assert_eq!(status(&output), 0, "{output:?}");

    let output = soon("the command ends", command.env("AWS_SECRET_ACCESS_KEY", "hunter2").output()).await.unwrap();
    let message = text(&output.stderr);
    assert!(
        message.contains("rejected the credentials from AWS_ACCESS_KEY_ID") && !secrets::has_mark(&message),
        "{message}"
    );
}

#[tokio::test]
async fn secrets_are_never_shown() {
    let (endpoint, (log, _gathering)) = (format!("http://127.0.0.1:{}", Minio::shared().await.port()), logged());
    let templates = [
        format!("s3://{KEY}:PASSWORD@locks/team?endpoint={endpoint}"),
        format!("s3://{KEY}:{SECRET}@locks?endpoint={}", endpoint.replace("//", "//me:PASSWORD@")),
    ];
    let mut valid = Vec::new();
    for address in secrets::addresses(&templates) {
        let read = S3Config::from_url(&address);
        assert!(!secrets::has_mark(&format!("{read:?}")), "{address:?}: {read:?}");
        // Only an address with its own keys and with the endpoint of the test may connect.
        let is_local = |parsed: Address| parsed.peek("endpoint") == Some(&endpoint) && parsed.password().is_some();
        if read.is_ok() && Address::parse(&address).is_ok_and(is_local) {
            valid.push(address);
        }
    }
    for address in valid.iter().step_by(valid.len() / 20) {
        let connected = tasklock::connect(address).await;
        assert!(!secrets::has_mark(&format!("{connected:?}")), "{address:?}: {connected:?}");
    }
    assert!(!log.lines().iter().any(|line| secrets::has_mark(line)), "{:?}", log.lines());
}

/// The clients are commands, so that each has its own variables.
#[tokio::test]
async fn tls_checks_the_authority_and_obeys_the_proxy() {
    let (server, folder) = (Minio::shared().await, Folder::new());
    make_own_authority(&folder, "ca", "tests");
    make_own_authority(&folder, "other", "other");
    make_signed(&folder, "server", "s3", Some("subjectAltName=IP:127.0.0.1"));
    let [ca, other] = ["ca.pem", "other.pem"].map(|name| folder.file(name).display().to_string());
    let encrypted = Proxy::with_tls(server.port(), &folder).await;
    let run = async |port: u16, parameters: &str, variables: &[(&str, &str)]| {
        let address = server.url_at(port).replace("http:", "https:") + parameters;
        let mut command = Scene::on(server).at(address).command("run job --try -- true");
        // The folder of the scene is gone.
        command.current_dir(folder.path()).envs(variables.iter().copied());
        let output = soon("the command ends", command.output()).await.unwrap();
        if output.status.success() { Ok(()) } else { Err(text(&output.stderr)) }
    };
    let (port, trusted) = (encrypted.port(), format!("&ca={ca}"));
    run(port, &trusted, &[("AWS_CA_BUNDLE", &other)]).await.unwrap();
    run(port, "", &[("AWS_CA_BUNDLE", &ca)]).await.unwrap();
    for (port, parameters, problem) in [
        (port, "", "not signed by a trusted CA"),
        (port, &*format!("&ca={other}"), "not signed by a trusted CA"),
        (port, &*format!("{trusted}.missing"), "cannot read"),
        (server.port(), &*trusted, "does not answer with TLS"),
    ] {
        let message = run(port, parameters, &[]).await.unwrap_err();
        assert!(message.contains(problem), "{message}");
    }

    let proxy = tunnel(port).await;
    let through = format!("http://127.0.0.1:{}", proxy.port());
    run(port, &trusted, &[("HTTPS_PROXY", &through)]).await.unwrap();
    assert_eq!(proxy.accepted(), 0, "NO_PROXY lists the host");
    run(port, &trusted, &[("HTTPS_PROXY", &through), ("NO_PROXY", "other.invalid")]).await.unwrap();
    assert!(proxy.accepted() > 0);
}

/// An HTTP proxy that leads each `CONNECT` to this port.
async fn tunnel(server: u16) -> Proxy {
    Proxy::with(server, |client, mut server| async move {
        let (mut client, mut head) = (BufReader::new(client), String::new());
        while client.read_line(&mut head).await.is_ok_and(|length| length > 2) {}
        if head.starts_with("CONNECT 127.0.0.1:") && client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.is_ok() {
            let _ = copy_bidirectional(&mut client, &mut server).await;
        }
    })
    .await
}
