//! Addresses, permissions and `doctor`.

use std::assert_matches;

use tasklock::{QuorumConfig, RedisConfig, connect, redis::Value};
use tasklock_tests::{
    Shell,
    servers::{PATIENT, RedisCluster, RedisPair, RedisServer, Server as _},
    status, text,
};

use super::{locker, url};
use crate::restricted::without;

#[test]
fn each_address_but_a_quorum_takes_a_number() {
    for address in ["redis://h", "rediss://h", "redis+unix:///s", "redis-sentinel://a,b", "redis-cluster://a,b"] {
        let config = RedisConfig::from_url(&format!("{address}?replicas=2")).unwrap();
        assert!(format!("{config:?}").contains("replicas: 2"), "{config:?}");
    }
    for value in ["", "all", "-1", "1.5", "4294967296"] {
        let error = RedisConfig::from_url(&format!("redis://:hunter2@h?replicas={value}")).unwrap_err().to_string();
        assert!(error.contains(&format!("`replicas={value}`: write")) && !error.contains("hunter2"), "{error}");
    }
    let nodes = ["redis://a", "redis://b?replicas=1", "redis://c"].map(|url| RedisConfig::from_url(url).unwrap());
    for quorum in [QuorumConfig::from_url("redis-quorum://a,b,c?replicas=1"), QuorumConfig::new(nodes)] {
        let error = quorum.unwrap_err().to_string();
        assert!(error.contains("remove `replicas`"), "{error}");
    }
}

#[tokio::test]
async fn connect_fails_if_wait_is_refused_for_good() {
    let (renamed, denied, cluster) = (without("WAIT"), RedisServer::start(), RedisCluster::start().await);
    for server in [&denied, &cluster.nodes()[2]] {
        let _: Value = server.ask(&["ACL", "SETUSER", "default", "-wait"]).await;
    }
    for (url, reason) in [(renamed.url(), "unknown command"), (denied.url(), "`+wait`"), (cluster.url(), "`+wait`")] {
        let error = connect(format!("{url}&replicas=1")).await.unwrap_err();
        assert!(!error.is_retryable() && error.to_string().contains(reason), "{error}");
        let _guard = connect(url).await.unwrap().acquire("job").await.unwrap();
    }
}

#[tokio::test]
async fn a_client_of_a_replica_locks_after_its_promotion() {
    let RedisPair { master: _master, replica } = RedisPair::start().await;
    let lock = locker(&replica, PATIENT).await;
    let _promoted = RedisPair::of(replica).await;
    let _guard = lock.acquire("job").await.unwrap();
}

#[tokio::test]
async fn doctor_mentions_the_setting_and_reports_what_it_lacks() {
    let pair = RedisPair::start().await;
    let _: Value = pair.master.ask(&["CONFIG", "SET", "appendonly", "yes", "min-replicas-to-write", "1"]).await;
    let plain = Shell::new(format!("{}?{PATIENT}", pair.plain_url())).show("doctor").await;
    let report = text(&plain.stdout);
    let settings: Vec<_> = report.lines().filter(|line| line.contains(" settings ")).collect();
    assert_matches!(settings[..], [line] if line.starts_with("ok") && line.contains("`replicas=1`"), "{report}");

    let lock = locker(&pair.master, PATIENT).await;
    let findings = lock.findings().await.unwrap();
    assert!(findings.advice.is_empty() && findings.unchecked.is_empty(), "{findings:?}");
    assert!(findings.remarks[0].contains("all locks stop while any of the 2 servers is away"), "{findings:?}");
    let advice = connect(format!("{}&replicas=2", pair.url())).await.unwrap().findings().await.unwrap().advice;
    assert_eq!(advice[0].found, "too few replicas for `replicas=2`: the master has 1 in sync");

    let _: Value = pair.master.ask(&["ACL", "SETUSER", "default", "-wait"]).await;
    assert!(lock.findings().await.unwrap().advice[0].found.contains("`+wait`"));
    let denied = Shell::new(url(&pair.master, PATIENT)).show("doctor").await;
    assert!(status(&denied) == 1 && text(&denied.stdout).contains("`+wait`"), "{denied:?}");
    assert!(!text(&denied.stdout).contains("start the server"), "{denied:?}");
}

#[cfg(feature = "stress")]
mod long {
    use std::time::Duration;

    use tasklock_tests::{Scene, servers::Proxy, shared::permissions::use_every_feature};

    use super::*;

    #[tokio::test]
    async fn doctor_takes_a_slow_confirmation_for_no_lost_notification() {
        let pair = RedisPair::start().await;
        let (proxy, mut waits) = Proxy::stopping_at(pair.master.port(), b"WAIT").await;
        tokio::spawn(async move {
            while let Some(_stopped) = waits.recv().await {
                tokio::time::sleep(Duration::from_millis(400)).await;
            }
        });
        let shell = Shell::new(format!("redis://127.0.0.1:{}?replicas=1&{PATIENT}", proxy.port()));
        let report = text(&shell.show("doctor").await.stdout);
        assert!(report.contains("ok  waiters"), "{report}");
    }

    #[tokio::test]
    async fn the_documented_user_needs_only_wait_in_addition() {
        let pair = RedisPair::start().await;
        let page = include_str!("../../../../../docs/stores/redis.md");
        let rule = page.lines().find(|line| line.starts_with("ACL SETUSER locks ")).unwrap();
        pair.master.set_documented_user(&format!("{rule} +wait")).await;
        use_every_feature(&Scene::on(&pair).at(url(&pair.master, PATIENT).replace("//", "//locks:secret@"))).await;
        assert_eq!(pair.master.denials().await, [""; 0]);
    }
}
