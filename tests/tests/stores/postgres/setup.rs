//! What a service needs, and the errors if something is missing.

use std::{assert_matches, sync::atomic::Ordering::Relaxed};

use tasklock::{LockError, Locker, postgres::PostgresConfig};
use tasklock_tests::{
    Scene, eventually,
    servers::{
        Proxy, free_port,
        postgres::{Bouncer, Postgres, Settings, client, locker, own_server, prepare, url_at},
    },
    shared::permissions::use_every_feature,
    soon,
};

async fn refused(url: &str) -> String {
    let error = PostgresConfig::from_url(url).unwrap().connect().await.unwrap_err();
    assert_matches!(error, LockError::Backend(_));
    error.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_requirements_are_named() {
    let server = Postgres::start(Settings::default());
    assert!(refused(&server.url()).await.contains("migrate=true"));
    assert!(refused(&format!("{}&migrate=true", server.url())).await.contains("`CREATE` on the database"));
    // Two services start at once.
    let admin = format!("{}?migrate=true", server.admin_url());
    let (one, other) = tokio::join!(tasklock::connect(&admin), tasklock::connect(&admin));
    drop((one.unwrap(), other.unwrap()));
    assert!(!PostgresConfig::from_url(&server.admin_url()).unwrap().migrate().await.unwrap());

    assert!(refused(&server.url()).await.contains("GRANT USAGE"));
    server.admin("GRANT USAGE ON SCHEMA tasklock TO service").await;
    assert!(refused(&server.url()).await.contains("GRANT EXECUTE"));
    server.admin("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service").await;
    locker(&server.url()).await.acquire("job").await.unwrap().release().await.unwrap();

    let port = free_port();
    assert!(refused(&url_at(port)).await.contains(&format!("127.0.0.1:{port}")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_default_isolation_level_works() {
    let server = own_server().await;
    let earlier = locker(&server.url()).await;
    for level in ["serializable", "repeatable read"] {
        server.set("default_transaction_isolation", level).await;
        let pooler = Bouncer::start(&server);
        for lock in [earlier.clone(), locker(&server.url()).await, locker(&pooler.url()).await] {
            let held = locker(&server.url()).await.acquire("job").await.unwrap();
            assert!(lock.acquire_if_free("job").await.unwrap().is_none(), "{level}: two holders");
            let waiter = lock.clone();
            let waiting = tokio::spawn(async move { waiter.acquire("job").await });
            eventually("a waiter", async || lock.inspect("job").await.unwrap().waiters == Some(1)).await;
            held.release().await.unwrap();
            soon("the lock", waiting).await.unwrap().unwrap().release().await.unwrap();
        }
        // Other callers of the steps are still refused.
        let step = server.client().await.batch_execute("SELECT tasklock.begin_step('job')").await;
        assert_eq!(step.unwrap_err().code().unwrap().code(), "TL002");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_listed_in_every_encoding() {
    let server = own_server().await;
    server.admin("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0").await;
    let lock = tasklock::connect(&format!("{}?dbname=latin&migrate=true", server.admin_url())).await.unwrap();
    let _held = lock.acquire("café").await.unwrap();
    assert_eq!(lock.list("caf").next().await.unwrap().map(|page| page.len()), Some(1));
}

/// Otherwise waiters would poll, and nobody would notice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_direct_address_without_its_password_is_refused() {
    let server = own_server().await;
    server.admin("CREATE ROLE guarded LOGIN PASSWORD 'secret'").await;
    let rules = "COPY (VALUES ('host all guarded all scram-sha-256'), ('host all all all trust')) TO %L";
    server.admin(&format!("DO $$ BEGIN EXECUTE format($f${rules}$f$, current_setting('hba_file')); END $$")).await;
    server.admin("SELECT pg_reload_conf()").await;
    let direct = server.plain_url().replace("service", "guarded");
    assert!(refused(&format!("{}?direct={direct}", server.plain_url())).await.contains("password missing"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn addresses_of_libpq_work() {
    let server = Postgres::start(Settings { tls: true, ..Settings::default() });
    prepare(&server).await;
    let by_socket =
        format!("postgresql:///postgres?host={}&port={}&user=service", server.socket_folder().display(), server.port());
    let with_a_dead_host = format!("postgres://service@127.0.0.1:{},127.0.0.1:{}/postgres", free_port(), server.port());
    for url in [&by_socket, &with_a_dead_host, &server.tls_url(), &format!("{}&sslmode=require", server.url())] {
        let lock: Locker = tasklock::connect(url).await.unwrap_or_else(|error| panic!("{url}: {error}"));
        lock.acquire("job").await.unwrap().release().await.unwrap();
    }
    let unknown = format!("postgres://service@localhost:{}/postgres?sslmode=verify-full", server.port());
    assert!(refused(&unknown).await.to_lowercase().contains("certificate"));
    #[cfg(feature = "cli")]
    tasklock_tests::shared::command::assert_missing_authorities_are_named(&unknown).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_grants_cause_no_denial() {
    let server = own_server().await;
    let scene = Scene::on(&server);
    use_every_feature(&scene).await;
    scene.locker().await.findings().await.unwrap();
    assert!(!server.log().contains("ERROR"), "{}", server.log());
}

#[tokio::test]
async fn connecting_takes_few_requests() {
    let server = own_server().await;
    let (proxy, requests) = Proxy::counting(server.port()).await;
    let _client = client(&format!("{}?sslmode=disable", url_at(proxy.port()))).await;
    // The first sweep may have begun.
    assert!(requests.load(Relaxed) <= 11, "{requests:?}");
}
