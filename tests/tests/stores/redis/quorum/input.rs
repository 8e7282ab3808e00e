//! Addresses and settings of a quorum, and the errors for wrong ones.

use std::{assert_matches, time::Duration};

use tasklock::{LockError, Locker, QuorumConfig, QuorumLock, RedisConfig, Ttl, connect, redis::Value};
use tasklock_tests::{
    logged,
    servers::{PATIENCE, RedisQuorum, RedisServer, RedisSettings, Server as _, connection_to, free_port},
};

#[tokio::test]
async fn every_kind_of_address_works() {
    let quorum = RedisQuorum::start("").await;
    let own = |node: &RedisServer| RedisConfig::from_url(&node.url()).unwrap();
    let config = QuorumConfig::new(quorum.nodes.iter().map(own)).unwrap();
    let mixed = QuorumConfig::new(
        quorum
            .nodes
            .iter()
            .enumerate()
            .map(|(at, node)| if at > 2 { RedisConfig::from_url(&node.socket_url()).unwrap() } else { own(node) }),
    );
    for lock in [
        connect(quorum.url()).await.unwrap(),
        connect(quorum.url().replace("redis-", "valkey-")).await.unwrap(),
        connect(format!("{}?ttl=10s&max_ttl=60s&durable=false&timeout=9s&prefix=p", quorum.plain_url())).await.unwrap(),
        QuorumLock::connect(quorum.url()).await.unwrap(),
        Locker::new(config.connect().await.unwrap()).unwrap(),
        Locker::new(mixed.unwrap().connect().await.unwrap()).unwrap(),
    ] {
        let guard = lock.acquire("job").await.unwrap();
        assert!(lock.acquire_if_free("job").await.unwrap().is_none());
        guard.release().await.unwrap();
        lock.ping().await.unwrap();
    }
}

/// Each node has its own certificate authority.
#[tokio::test]
async fn by_tls() {
    let quorum = RedisQuorum::with("", &RedisSettings { tls: true, ..RedisSettings::default() }).await;
    let nodes = quorum.nodes.iter().map(|node| RedisConfig::from_url(&node.tls_url()).unwrap());
    // Five TLS handshakes at once are slow on a busy machine.
    let config = QuorumConfig::new(nodes).unwrap().timeout(PATIENCE).unwrap();
    let lock = Locker::new(config.connect().await.unwrap()).unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
    let untrusted = connect(quorum.url().replace("redis-quorum", "rediss-quorum")).await.unwrap_err();
    assert_matches!(untrusted, LockError::Backend(_), "TLS to ports without TLS: {untrusted:?}");
}

/// A node's certificate is rejected because the client has the CA of the last node for it.
#[tokio::test]
async fn a_rejected_certificate_is_an_error_only_without_a_majority() {
    let quorum = RedisQuorum::with("", &RedisSettings { tls: true, ..RedisSettings::default() }).await;
    let last = &quorum.nodes[4];
    let config = |rejected: usize| {
        let with_other_ca = |node: &RedisServer| {
            last.tls_url().replace(&format!(":{}", last.tls_port()), &format!(":{}", node.tls_port()))
        };
        let (bad, good) = quorum.nodes.split_at(rejected);
        let urls = bad.iter().map(with_other_ca).chain(good.iter().map(RedisServer::tls_url));
        QuorumConfig::new(urls.map(|url| RedisConfig::from_url(&url).unwrap())).unwrap().timeout(PATIENCE).unwrap()
    };
    let (log, _gathering) = logged();
    let lock = Locker::new(config(2).connect().await.unwrap()).unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
    assert_eq!(log.count("repair the certificate"), 2, "{:?}", log.lines());
    let advice = lock.findings().await.unwrap().advice;
    assert_eq!(advice.iter().filter(|advice| advice.found.contains("TLS failed")).count(), 2, "{advice:?}");

    let error = config(3).connect().await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("TLS failed"), "{error}");
}

#[tokio::test]
async fn invalid_addresses_are_refused() {
    for (url, says) in [
        ("redis-quorum://a,b", "one failure stops all locks"),
        ("redis-quorum://a", "at least 3 servers"),
        ("redis-quorum://a,b,c,d", "an odd number"),
        ("redis-quorum://a,b,a:6379", "`a:6379` is given twice"),
        ("redis-quorum://a,,c", "names no host"),
        ("redis-quorum://a,:hunter2@b,c", ""),
        ("redis-quorum://:hunter2@a,b,c/two", "a database that is no number"),
        ("redis-quorum://a,b,c?max_ttl=1", "`max_ttl=1` is not a duration"),
        ("redis-quorum://a,b,c?max_ttl=25h", "between 50 ms and 24 h"),
        ("redis-quorum://a,b,c?durable=yes", "write `true` or `false`"),
        ("redis-quorum://a,b,c?timeout=1ms", "between 10 ms and 60 s"),
        ("redis-quorum://a,b,c?durabel=true", "did you mean `durable`?"),
        ("redis-quorum://a,b,c?ca=/x.pem", "unknown parameter `ca`"),
        ("rediss-quorum://a,b,c?ca=/does/not/exist.pem", "cannot read"),
    ] {
        let error = connect(url).await.unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(shown.contains(says), "{url}: {shown}");
        assert!(!shown.contains("hunter2"), "{shown}");
        assert_matches!(error, LockError::InvalidUrl(_) | LockError::InvalidOption(_), "{url}: {error:?}");
    }
    for url in ["redis-quorum://a,b,c?timeout=1s&timeout=2s", "redis://a", ":hunter2"] {
        assert_matches!(QuorumConfig::from_url(url), Err(LockError::InvalidUrl(_)), "{url}");
    }
}

/// A restarted node waits for the longest possible lease before it votes. So `max_ttl` limits every lease.
#[tokio::test]
async fn leases_longer_than_max_ttl_are_refused() {
    let quorum = RedisQuorum::start("max_ttl=60s").await;
    let lock = connect(quorum.url()).await.unwrap();
    for ttl in [Ttl::For(Duration::from_secs(61)), Ttl::Never] {
        let error = lock.key("job").ttl(ttl).acquire().await.unwrap_err();
        assert!(error.to_string().contains("max_ttl") && !error.is_retryable(), "{error}");
    }
    let guard = lock.key("job").ttl(Duration::from_secs(60)).acquire().await.unwrap();
    assert!(guard.extend(Duration::from_secs(61)).await.is_err());
    assert!(guard.is_held());
}

#[tokio::test]
async fn one_server_has_one_vote() {
    let quorum = RedisQuorum::start("").await;
    let twice = quorum
        .url()
        .replace(&format!("127.0.0.1:{}", quorum.nodes[1].port()), &format!("localhost:{}", quorum.nodes[0].port()));
    let error = connect(twice).await.unwrap_err();
    assert!(error.to_string().contains("same server") && !error.is_retryable(), "{error}");
}

/// Returns three servers that no client has used, and their address.
fn new_servers(max_ttl: &str) -> (Vec<RedisServer>, String) {
    let nodes: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    let ports: Vec<String> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.port())).collect();
    (nodes, format!("redis-quorum://{}?max_ttl={max_ttl}", ports.join(",")))
}

/// The ttl is long, because a server has a twentieth of it to answer.
#[tokio::test]
async fn the_error_says_when_new_servers_vote() {
    let (_nodes, url) = new_servers("600s");
    let lock = connect(format!("{url}&ttl=600s")).await.unwrap();
    let error = lock.acquire_if_free("job").await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
    let said = error.to_string();
    assert!(!said.contains("did not answer"), "the error blames healthy servers: {said}");
    assert!(said.contains("new or restarted") && said.contains("`QuorumConfig::found`"), "{said}");
    assert!((540..=601).any(|seconds| said.contains(&format!("vote again in {seconds}s"))), "{said}");
    assert_eq!(QuorumConfig::from_url(&url).unwrap().found().await.unwrap(), 0, "the nodes were already known");
}

/// A server without data may have lost its votes, so it waits for `max_ttl` before it votes.
#[tokio::test]
async fn new_servers_wait_before_they_vote() {
    let watch = tasklock::testing::Stopwatch::start();
    let (nodes, url) = new_servers("2s");
    let lock = connect(format!("{url}&ttl=2s")).await.unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
    assert!(watch.elapsed() >= Duration::from_secs(2), "granted {watch}");
    nodes[0].kill();
    let error = QuorumConfig::from_url(&url).unwrap().found().await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
}

#[tokio::test]
async fn passwords() {
    let arguments = ["--requirepass", "hunter2"].map(str::to_owned).to_vec();
    let nodes: Vec<RedisServer> = (0..3)
        .map(|_| RedisServer::with(RedisSettings { arguments: arguments.clone(), ..RedisSettings::default() }))
        .collect();
    let hosts = nodes.iter().map(|node| format!("127.0.0.1:{}", node.port())).collect::<Vec<_>>().join(",");
    let url = format!("redis-quorum://:hunter2@{hosts}");
    let config = QuorumConfig::from_url(&url).unwrap();
    assert_eq!(config.clone().found().await.unwrap(), 3);
    let backend = config.clone().connect().await.unwrap();
    let lock = connect(&url).await.unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
    for shown in [format!("{config:?}"), format!("{backend:?}"), format!("{lock:?}")] {
        assert!(!shown.contains("hunter2"), "{shown}");
    }
    // A wrong password for one server is reported, even though the others are a majority.
    let _: Value = {
        let mut connection = connection_to(&nodes[0].plain_url().replace("redis://", "redis://:hunter2@")).await;
        tasklock::redis::cmd("CONFIG")
            .arg("SET")
            .arg("requirepass")
            .arg("other")
            .query_async(&mut connection)
            .await
            .unwrap()
    };
    let error = connect(&url).await.unwrap_err();
    assert!(!error.is_retryable() && !error.to_string().contains("hunter2"), "{error}");
}

#[tokio::test]
async fn unreachable_servers() {
    let ports = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let error = connect(format!("redis-quorum://{}", ports.join(","))).await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("0 of 3"), "{error}");
}
