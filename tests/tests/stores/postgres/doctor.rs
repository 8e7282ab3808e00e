//! The advice for `doctor`, as a role without special rights gets it.

use tasklock_tests::{
    eventually,
    servers::postgres::{Bouncer, Postgres, SECOND_REVISION, Settings, locker, own_server, shared},
};

async fn advice(url: &str) -> Vec<String> {
    let advice = locker(url).await.advice().await.unwrap();
    advice.iter().map(|advice| format!("{}: {}", advice.found, advice.change)).collect()
}

async fn unchecked(url: &str) -> Vec<String> {
    locker(url).await.findings().await.unwrap().unchecked.into_iter().map(|check| check.subject).collect()
}

/// Checks that there is one advice, and returns its first statement.
async fn the_advice(url: &str, finding: &str) -> String {
    let advice = advice(url).await;
    assert!(matches!(&advice[..], [one] if one.contains(finding)), "{finding}: {advice:?}");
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
    assert_eq!(advice(&format!("{}?direct={}", pooler.url(), server.url())).await, [""; 0]);
}
