//! The conformance suite with the rights that the documentation lists.

use tasklock::{RedisConfig, redis::Value};
use tasklock_tests::{
    Scene,
    servers::RedisCluster,
    shared::{permissions::use_every_feature, suites::run_all},
};

/// Uses the ACL rule of docs/stores/redis-replicas.md.
#[tokio::test]
async fn a_cluster_with_no_more_rights_than_it_needs() {
    let cluster = RedisCluster::start().await;
    let page = include_str!("../../../../../docs/stores/redis-replicas.md");
    let documented = page.lines().find(|line| line.starts_with("ACL SETUSER locks-cluster ")).unwrap();
    // The suite uses its own key prefixes.
    let rule = documented.replace("~{tasklock:*}:1:*", "~{*}:1:*");
    let words: Vec<_> = rule.split(' ').collect();
    for node in cluster.nodes() {
        let _: Value = node.ask(&words).await;
    }
    let url = cluster.url().replace("://", "://locks-cluster:secret@");
    run_all(async || RedisConfig::from_url(&url).unwrap().connect().await.unwrap()).await;
    for master in &cluster.nodes()[..RedisCluster::MASTERS] {
        assert!(!master.keys().await.is_empty(), "a master without locks");
    }

    for node in cluster.nodes() {
        node.set_documented_user(documented).await;
    }
    use_every_feature(&Scene::on(&cluster.nodes()[0]).at(url)).await;
    for node in cluster.nodes() {
        assert_eq!(node.denials().await, [""; 0]);
    }
}
