//! The advice for `doctor`, as a role without special rights gets it.

use std::assert_matches;

use tasklock_tests::{
    eventually,
    servers::{
        Proxy,
        postgres::{Bouncer, Postgres, SECOND_REVISION, Settings, locker, own_server, shared, url_at},
    },
};

async fn advice(url: &str) -> Vec<String> {
    let advice = locker(url).await.findings().await.unwrap().advice;
    advice.iter().map(|advice| format!("{}: {}", advice.found, advice.change)).collect()
}

async fn unchecked(url: &str) -> Vec<String> {
    locker(url).await.findings().await.unwrap().unchecked.into_iter().map(|check| check.subject).collect()
}

/// Checks that there is one advice, and returns its first statement.
async fn the_advice(url: &str, finding: &str) -> String {
    let advice = advice(url).await;
    assert_matches!(&advice[..], [one] if one.contains(finding), "{finding}: {advice:?}");
    advice[0].split_once("xecute `").and_then(|(_, rest)| rest.split('`').next()).unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_printed_statement_repairs_its_finding() {
    let server = own_server().await;
    for (damage, finding) in [
        (
            "REVOKE ALL ON FUNCTION tasklock.renew, tasklock.sweep FROM service",
            "tasklock.renew, tasklock.sweep TO service",
        ),
        ("ALTER TABLE tasklock.entry SET UNLOGGED", "unlogged"),
        ("ALTER SEQUENCE tasklock.token CACHE 20", "CACHE 20"),
    ] {
        server.admin(damage).await;
        server.admin(&the_advice(&server.url(), finding).await).await;
        assert_eq!(advice(&server.url()).await, [""; 0], "{damage}");
    }
    for setting in ["fsync", "autovacuum"] {
        server.set(setting, "off").await;
        the_advice(&server.url(), &format!("{setting} off")).await;
        server.set(setting, "on").await;
    }
    assert_eq!(unchecked(&server.url()).await, [""; 0]);
    server.admin("REVOKE SELECT ON pg_stat_replication FROM PUBLIC").await;
    assert_eq!(advice(&server.url()).await, [""; 0]);
    assert_eq!(unchecked(&server.url()).await, ["asynchronous replicas", "synchronous standbys"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_can_lose_a_grant_are_found() {
    let server = Postgres::start(Settings::default());
    let grants =
        "GRANT USAGE ON SCHEMA tasklock TO service; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service";
    server.admin(&format!("{SECOND_REVISION} {grants}; ALTER ROLE service SET synchronous_commit = local")).await;
    assert_eq!(advice(&server.url()).await, [""; 0]);

    let replica = server.replica();
    let replicas = async |count| {
        let streaming = "SELECT FROM pg_stat_replication WHERE application_name <> 'pg_basebackup'";
        eventually("the replicas", async || server.count(streaming).await == count).await;
    };
    replicas(1).await;
    assert!(the_advice(&server.url(), "an asynchronous replica").await.contains("synchronous_standby_names = '*'"));
    server.set("synchronous_standby_names", "*").await;
    server.admin(&the_advice(&server.url(), "synchronous_commit local").await).await;
    assert_eq!(advice(&server.url()).await, [""; 0]);
    assert_eq!(unchecked(&server.url()).await, ["whether each replica is synchronous"]);

    replica.stop();
    replicas(0).await;
    the_advice(&server.url(), "no standby is connected").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polling_behind_a_pooler_is_found() {
    let server = shared().await;
    let pooler = Bouncer::start(server);
    the_advice(&pooler.url(), "add `direct=`").await;
    assert_eq!(advice(&format!("{}&direct={}", pooler.url(), server.plain_url())).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_that_leads_to_several_servers_is_found() {
    let (first, second) = (own_server().await, own_server().await);
    let of_hosts = |one: u16, other: u16| format!("postgres://service@127.0.0.1:{one},127.0.0.1:{other}/postgres");
    the_advice(&of_hosts(first.port(), second.port()), "leads to 2 servers").await;
    let replica = first.replica();
    let names_servers = |advice: Vec<String>| advice.iter().any(|advice| advice.contains("leads to 2 servers"));
    assert!(!names_servers(advice(&of_hosts(replica.port(), first.port())).await));

    let with_replica = Proxy::balancing(first.port(), replica.port()).await;
    let found = advice(&url_at(with_replica.port())).await;
    assert!(!found.concat().contains("one more connection") && names_servers(found));
    let with_primary = Proxy::balancing(first.port(), second.port()).await;
    let error = tasklock::connect(url_at(with_primary.port())).await.unwrap_err();
    assert!(error.to_string().contains("the address leads to several servers"), "{error}");
}

#[cfg(feature = "stress")]
mod long {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn silent_hosts_leave_only_the_check_of_the_address_open() {
        let silent = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let others = silent.each_ref().map(|host| host.local_addr().unwrap().to_string()).join(",");
        let url = format!("postgres://service@127.0.0.1:{},{others}/postgres", shared().await.port());
        assert_eq!(unchecked(&url).await, ["whether the address leads to one server"]);
    }
}
