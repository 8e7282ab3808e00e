//! Passwords that rotate, and refusals that end the first connection.

use std::{
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use tasklock::{
    Locker,
    auth::{Credentials, CredentialsProvider},
    postgres::PostgresConfig,
};
use tasklock_tests::{
    eventually,
    servers::{
        Folder,
        postgres::{Bouncer, Postgres, own_server, shared},
    },
};

const LISTENERS: &str = "SELECT FROM pg_locks WHERE mode = 'ShareLock' AND objsubid = 1";

async fn guarded_server() -> Postgres {
    let server = own_server().await;
    server.admin("SET password_encryption = 'scram-sha-256'; ALTER ROLE service PASSWORD 'first'").await;
    server.reconfigure(&[], &["host all service all scram-sha-256"]);
    server
}

/// The server gets the new password first. `publish` then passes it to the client.
async fn a_leader_survives(server: &Postgres, config: PostgresConfig, publish: impl Fn(&str)) {
    let lock = Locker::builder(config.connect().await.unwrap()).ttl(Duration::from_secs(15)).build().unwrap();
    let (leader, terms) = (lock.leader("scheduler"), Arc::new(AtomicUsize::new(0)));
    let (status, counted) = (leader.watch(), terms.clone());
    let campaign = leader.until(std::future::pending::<()>()).run(move |_| {
        counted.fetch_add(1, SeqCst);
        std::future::pending()
    });
    let rotation = async {
        eventually("a leader", async || terms.load(SeqCst) == 1).await;
        server.admin("ALTER ROLE service PASSWORD 'second'").await;
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'service'";
        let is_refused = |error: tasklock::LockError| {
            assert!(error.is_retryable(), "{error:?}");
            error.to_string().contains("password authentication failed")
        };
        // A login that began with the old password may complete late.
        eventually("a refusal", async || server.count(end).await == 0 && lock.ping().await.is_err_and(is_refused))
            .await;
        publish("second");
        let is_renewed = "SELECT FROM tasklock.entry WHERE renewed > since";
        server.admin("UPDATE tasklock.entry SET renewed = since").await;
        eventually("a renewal", async || server.count(is_renewed).await == 1).await;
        eventually("the listener", async || server.count(LISTENERS).await == 1).await;
        assert!(status.borrow().is_leader() && terms.load(SeqCst) == 1);
    };
    tokio::select! {
        ended = campaign => panic!("{ended:?}"),
        () = rotation => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_survives_a_new_password_in_a_file() {
    let (server, folder) = (guarded_server().await, Folder::new());
    let publish = |password: &str| fs::write(folder.file("password"), format!("{password}\n")).unwrap();
    publish("first");
    let url = format!("{0}?direct={0}&password_file={1}", server.plain_url(), folder.file("password").display());
    a_leader_survives(&server, PostgresConfig::from_url(&url).unwrap(), publish).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_survives_a_new_password_of_a_provider() {
    let (server, password) = (guarded_server().await, Arc::new(Mutex::new("first".to_owned())));
    let provided = password.clone();
    let provider = CredentialsProvider::new(move || {
        std::future::ready(Ok::<_, std::io::Error>(Credentials::new("service", &*provided.lock().unwrap())))
    });
    let url = format!("{0}?direct={0}", server.plain_url().replace("service@", ""));
    let config = PostgresConfig::from_url(&url).unwrap().credentials_from(provider);
    a_leader_survives(&server, config, |new| new.clone_into(&mut password.lock().unwrap())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_ends_the_first_connection_and_shows_no_password() {
    let (server, folder) = (shared().await, Folder::new());
    let pooler = Bouncer::before(server.port(), Some("right"));
    let with_login = |url: String, login: &str| url.replace("service", login);
    fs::File::create(folder.file("huge")).unwrap().set_len(1 << 30).unwrap();
    let huge = folder.file("huge").display().to_string();
    for (url, says) in [
        (with_login(pooler.plain_url(), "service:hunter2"), "authentication failed"),
        (with_login(pooler.plain_url(), "nobody:hunter2"), "authentication failed"),
        (pooler.plain_url(), "password missing"),
        (with_login(server.plain_url(), "nobody:hunter2"), "role \"nobody\" does not exist"),
        // The colon is missing.
        (with_login(server.plain_url(), "servicehunter2"), "does not exist"),
        (format!("{}x=hunter2", server.plain_url()), "is not shown"),
        (format!("{}?options=-c%20nonsense%3D1", server.plain_url()), "nonsense"),
        (format!("{}?sslmode=require", server.plain_url()), "does not support TLS"),
        (format!("{}?sslrootcert={huge}", server.plain_url()), "limit of 16 MiB"),
        (format!("{}?password_file={huge}", server.plain_url()), "limit of 1 MiB"),
    ] {
        let error = tasklock::connect(&url).await.unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(
            !error.is_retryable() && error.to_string().contains(says) && !shown.contains("hunter2"),
            "{url}: {shown}"
        );
    }
    tasklock::connect(with_login(pooler.plain_url(), "service:right")).await.unwrap();
}

#[tokio::test]
async fn no_variant_of_an_address_shows_its_password() {
    let port = shared().await.port();
    let templates = [
        format!("postgres://service:PASSWORD@127.0.0.1:{port}/postgres?timeout=5s"),
        format!("postgres://service@127.0.0.1:{port}/postgres?password=PASSWORD&connections=2"),
        format!("host=127.0.0.1 port={port} user=service password='PASSWORD' dbname=postgres"),
        format!("postgres://127.0.0.1:{port}/postgres?direct=postgres://service:PASSWORD@127.0.0.1:{port}/postgres"),
    ];
    tasklock_tests::secrets::are_never_shown(&templates, port, PostgresConfig::from_url).await;
}
