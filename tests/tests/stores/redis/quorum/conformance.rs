//! The conformance suite with two of five servers down, and with the rights that the documentation lists.

use tasklock::{QuorumConfig, redis::Value};
use tasklock_tests::{
    Scene,
    servers::{PATIENT, RedisQuorum, Server as _},
    shared::{permissions::use_every_feature, suites::run_all},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_with_threads_and_two_of_five_down() {
    let quorum = RedisQuorum::start(PATIENT).await;
    quorum.nodes[1].kill();
    quorum.nodes[4].kill();
    run_all(async || quorum.client().await).await;
    quorum.assert_clean().await;
}

/// Uses the ACL rule of docs/stores/redis-quorum.md.
#[tokio::test]
async fn quorum_with_no_more_rights_than_it_needs() {
    let quorum = RedisQuorum::start(PATIENT).await;
    let page = include_str!("../../../../../docs/stores/redis-quorum.md");
    let documented = page.lines().find(|line| line.starts_with("ACL SETUSER locks ")).unwrap();
    // The suite uses its own key prefixes.
    let rule = documented.replace("~{tasklock:*}:1:*", "~{*}:1:*");
    let words: Vec<_> = rule.split(' ').collect();
    for node in &quorum.nodes {
        let _: Value = node.ask(&words).await;
    }
    let url = quorum.url().replace("://", "://locks:secret@");
    run_all(async || QuorumConfig::from_url(&url).unwrap().connect().await.unwrap()).await;
    quorum.assert_clean().await;

    for node in &quorum.nodes {
        node.set_documented_user(documented).await;
    }
    use_every_feature(&Scene::on(&quorum.nodes[0]).at(url)).await;
    for node in &quorum.nodes {
        assert_eq!(node.denials().await, [""; 0]);
    }
}
