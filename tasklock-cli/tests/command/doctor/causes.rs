//! `doctor` names the causes that it has seen, and no others.

use std::sync::atomic::{AtomicU8, Ordering};

use tasklock_tests::{
    Shell,
    servers::{PATIENT, Proxy, RedisPair, RedisServer},
    status, text,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};

/// Returns the exit status and the report.
async fn doctor_at(port: u16) -> (i32, String) {
    let output = Shell::new(format!("redis://127.0.0.1:{port}?{PATIENT}")).show("doctor").await;
    (status(&output), text(&output.stdout))
}

fn assert_blames_no_permission(report: &str) {
    for words in ["right", "permission", "ACL rule", "allow the user"] {
        assert!(!report.contains(words), "{words}: {report}");
    }
}

#[tokio::test]
async fn two_servers_behind_one_address_are_named() {
    let servers = [RedisServer::durable(), RedisServer::durable()];
    let balancer = Proxy::balancing(servers[0].port(), servers[1].port()).await;
    let (status, report) = doctor_at(balancer.port()).await;
    assert!(status == 1 && report.contains("leads to 2 servers, which do not share their keys"), "{report}");
    assert_blames_no_permission(&report);
}

#[tokio::test]
async fn a_replica_behind_the_address_is_named() {
    let pair = RedisPair::of(RedisServer::durable()).await;
    let master = pair.master.port();
    let replica = pair.replica.port();
    let named = async |port, cause| {
        let (status, report) = doctor_at(port).await;
        assert!(status == 1 && report.contains(cause), "{report}");
        assert_blames_no_permission(&report);
    };
    let balancers = [Proxy::balancing(master, replica).await, Proxy::balancing(replica, master).await];
    tokio::join!(
        named(balancers[0].port(), "leads to 2 servers, among them a replica"),
        named(balancers[1].port(), "leads to 2 servers, among them a replica"),
        named(replica, "the server is a replica"),
    );
}

/// A proxy may forward `INFO` to any of its shards.
#[tokio::test]
async fn several_run_ids_with_shared_keys_are_no_finding() {
    const FIELD: &[u8] = b"run_id:";
    let server = RedisServer::durable();
    let connections = AtomicU8::new(0);
    let proxy = Proxy::with(server.port(), move |mut client, mut server| {
        let shard = b'g' + connections.fetch_add(1, Ordering::Relaxed) % 2;
        async move {
            let (mut requests, mut to_client) = client.split();
            let (mut replies, mut to_server) = server.split();
            let pass_replies = async {
                let mut packet = Vec::with_capacity(1 << 16);
                while replies.read_buf(&mut packet).await? > 0 {
                    if let Some(field) = packet.windows(FIELD.len()).position(|part| part == FIELD) {
                        packet[field + FIELD.len()] = shard;
                    }
                    to_client.write_all(&packet).await?;
                    packet.clear();
                }
                std::io::Result::Ok(())
            };
            tokio::select! {
                _ = pass_replies => {}
                _ = copy(&mut requests, &mut to_server) => {}
            }
        }
    });
    let proxy = proxy.await;
    let lock = tasklock::connect(format!("redis://127.0.0.1:{}?{PATIENT}", proxy.port())).await.unwrap();
    assert_eq!(lock.findings().await.unwrap(), tasklock::backend::Findings::default());
    assert_eq!(server.counts().await.get("del"), Some(&2), "the mark and the check have each written a key");
    assert!(server.keys().await.keys().all(|key| key.ends_with(":1:server")));
}

/// So does twemproxy.
#[tokio::test]
async fn a_proxy_that_closes_connections_is_no_missing_permission() {
    let server = RedisServer::durable();
    let proxy = Proxy::closing_at(server.port(), &["\nHELLO\r", "\nINFO\r", "\nSCAN\r"]).await;
    let (status, report) = doctor_at(proxy.port()).await;
    assert!(status == 1 && report.contains("!!  list") && !report.contains("replica"), "{report}");
    assert_blames_no_permission(&report);
}

#[tokio::test]
async fn a_permission_is_named_after_its_denial() {
    let server = RedisServer::durable();
    let _: String = server.ask(&["ACL", "SETUSER", "default", "-publish", "-scan"]).await;
    let (status, report) = doctor_at(server.port()).await;
    assert!(status == 1 && report.contains("+publish`") && report.contains("`+scan`"), "{report}");
}

#[tokio::test]
async fn a_call_that_fails_only_in_the_race_gives_status_1() {
    let server = RedisServer::durable();
    let proxy = Proxy::closing_at(server.port(), &["doctor-race-value"]).await;
    let (status, report) = doctor_at(proxy.port()).await;
    assert!(status == 1 && report.contains("!!  race      not checked: calls to the store failed"), "{report}");
}

#[cfg(feature = "stress")]
mod long {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_slow_acquisition_is_no_wrong_clock() {
        let server = RedisServer::durable();
        let (proxy, mut stopped) = Proxy::stopping_at(server.port(), b"EVALSHA").await;
        let delay_the_first_script = async move {
            let _first = stopped.recv().await;
            tokio::time::sleep(Duration::from_millis(2500)).await;
        };
        let ((_, report), ()) = tokio::join!(doctor_at(proxy.port()), delay_the_first_script);
        assert!(report.contains("ok  clock"), "{report}");
    }
}
