//! Hosted services and proxies, which a relay imitates as their docs describe them.

use tasklock::{Locker, redis::Value};
use tasklock_tests::{
    eventually, logged,
    servers::{RedisPair, Server as _},
    soon,
};

use super::{
    UNPROTECTED, assert_names, checked_locker,
    evictions::{cache, fill},
    hold, locker, mark, pretend_restart, refusal,
    relay::{Action, Relay, without_info_in_scripts},
};

/// Redis Cloud has `CLUSTER NODES` and `CLUSTER SLOTS`, but answers `CLUSTER MYID` with an error. Its docs give no text:
/// <https://github.com/redis/docs/blob/e4dbd92e51bc8b1b333a8b5c3db5ab38c42678e2/content/operate/rs/references/compatibility/commands/cluster.md>
#[tokio::test]
async fn a_cluster_without_myid_grants_locks_and_has_a_quarantine() {
    let (node, relay) = Relay::with_cluster().await;
    // This client has the ID from `CLUSTER MYID`, and all others must agree with its mark.
    hold(&locker(&relay.url(), "1h").await, "job").await.release().await.unwrap();
    let (log, _gathering) = logged();
    let errors = ["ERR command is not allowed", "ERR unknown subcommand 'MYID'", "ERR unknown command"];
    let reject_with = |error| {
        relay.follow(move |words| if words == ["CLUSTER", "MYID"] { Action::Fail(error) } else { Action::Pass });
    };
    for error in errors {
        reject_with(error);
        let lock = locker(&relay.url(), "1h").await;
        lock.acquire_if_free("job").await.unwrap().unwrap().release().await.unwrap();
    }
    pretend_restart(&node).await;
    for error in errors {
        reject_with(error);
        refusal(&locker(&relay.url(), "1h").await, "job").await;
    }
    assert_eq!(log.count(UNPROTECTED), 0, "{:?}", log.lines());
}

/// Envoy forwards scripts with a key, and answers `INFO` with "unsupported command":
/// <https://github.com/envoyproxy/envoy/blob/00fd86bd9deda63cbe0f3b0761c6d2e3dd9aeb5e/docs/root/intro/arch_overview/other_protocols/redis.rst>
#[tokio::test]
async fn a_proxy_that_rejects_info_grants_locks_until_an_eviction() {
    grants_locks_until_an_eviction(Action::Fail("unsupported command 'INFO'")).await;
}

/// twemproxy lacks `INFO`, too. Its docs do not say how it refuses a command, so this relay closes the connection:
/// <https://github.com/twitter/twemproxy/blob/01d48dae9d2aac1f940452b99169c5535dccb487/notes/redis.md>
#[tokio::test]
async fn a_proxy_that_closes_the_connection_at_info_grants_locks_until_an_eviction() {
    grants_locks_until_an_eviction(Action::Close).await;
}

async fn grants_locks_until_an_eviction(at_info: Action) {
    let server = cache();
    mark(&server).await;
    let relay = Relay::to(&server).await;
    relay.follow(move |words| {
        let is_keyless_script = words[0] == "EVAL" && words[2] == "0";
        if words[0] == "INFO" || is_keyless_script { at_info.clone() } else { Action::Pass }
    });
    let (log, _gathering) = logged();
    let lock = checked_locker(&relay.url(), "1h").await;
    for key in ["a", "b", "c"] {
        soon("a free lock", hold(&lock, key)).await.release().await.unwrap();
    }
    fill(&server).await;
    assert_names(&refusal(&lock, "job").await, ["in an eviction", "noeviction"]);
    assert_eq!(log.count(UNPROTECTED), 0, "{:?}", log.lines());
}

/// Redis Cloud forbids `INFO` in scripts, and Redis Software has "a different set of fields":
/// <https://github.com/redis/docs/blob/095cf30fa3412ba81c1cb138836419e8a3442eff/content/commands/info.md>
#[tokio::test]
async fn connect_and_doctor_say_that_info_lacks_the_replication_id() {
    const HIDDEN: &str = "no replication ID";
    const INFO: &str = r"return (redis.call('INFO'):gsub('master_replid2?:%x+\r\n', ''))";
    let advises =
        async |lock: &Locker| lock.findings().await.unwrap().advice.iter().any(|advice| advice.found.contains(HIDDEN));
    let pair = RedisPair::start().await;
    mark(&pair.master).await;
    let relay = Relay::to(&pair.master).await;
    let (log, _gathering) = logged();
    assert!(!advises(&locker(&relay.url(), "1h").await).await);

    relay.follow(|words| if words == ["INFO"] { Action::Answer(INFO) } else { without_info_in_scripts(words) });
    assert!(!advises(&locker(&relay.url(), "0").await).await);
    assert!(!advises(&locker(&format!("{}?replicas=1", relay.url()), "1h").await).await);
    assert_eq!(log.count(HIDDEN), 0, "{:?}", log.lines());

    let lock = locker(&relay.url(), "1h").await;
    assert_eq!(log.count(HIDDEN), 1, "{:?}", log.lines());
    hold(&lock, "job").await.release().await.unwrap();
    assert!(advises(&lock).await);
    let remarks = lock.findings().await.unwrap().remarks;
    assert!(!remarks.iter().any(|remark| remark.contains("wait for the quarantine")), "{remarks:?}");
    assert_eq!(log.count(HIDDEN), 1, "{:?}", log.lines());

    let _: Value = pair.replica.ask(&["REPLICAOF", "NO", "ONE"]).await;
    eventually("a master without replicas needs no ID", async || !advises(&lock).await).await;
}
