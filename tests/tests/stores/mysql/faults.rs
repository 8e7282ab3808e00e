//! Closed connections, dropped requests, odd settings and failovers on MySQL.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tasklock::{
    Locker,
    backend::Applied,
    mysql::MySqlStore,
    record::{Record, RecordStore as _, Write},
};
use tasklock_tests::{
    Scene, eventually,
    servers::{Fate, Folder, Proxy, Records as _, Remote as _, Server as _, Side, mysql::MySql},
    soon,
};
use tokio::{sync::Barrier, time::timeout};

use super::{assert_says, refusal};

async fn store(server: &MySql, url: &str) -> MySqlStore {
    server.connect(url).await.store().clone()
}

/// Replaces the record, and returns its new version.
async fn replace(store: &MySqlStore, key: &str, version: u128) -> u128 {
    match store.replace(&Record::new(key), &version).await.unwrap().value {
        Write::Written(version) => version,
        conflict => panic!("{conflict:?}"),
    }
}

async fn create(store: &MySqlStore, key: &str) -> u128 {
    let record = Record::new(key);
    assert_matches!(store.create(&record).await.unwrap().value, Write::Written(_));
    record.write_id()
}

#[tokio::test]
async fn a_connection_that_the_server_has_closed_fails_no_request() {
    let server = MySql::shared().await;
    let store = store(server, &server.user("killed", "ALL ON shop.tasklock")).await;
    let kill = async || {
        let sessions = || server.admin("SELECT ID FROM information_schema.PROCESSLIST WHERE USER = 'killed'");
        server.admin(&format!("KILL {}", sessions()));
        eventually("the session ends", async || sessions().is_empty()).await;
    };
    kill().await;
    assert!(store.read("killed").await.unwrap().value.is_none());
    kill().await;
    let version = create(&store, "killed").await;
    kill().await;
    let version = replace(&store, "killed", version).await;
    kill().await;
    assert!(store.delete("killed", &version).await.unwrap());
}

#[tokio::test]
async fn a_write_whose_reply_is_lost_is_never_a_conflict() {
    let (server, loses, gate) = (MySql::shared().await, Arc::new(AtomicBool::new(false)), Arc::new(Barrier::new(2)));
    let network = (loses.clone(), gate.clone());
    let proxy = Proxy::deciding(server.port(), Side::Server, move |_| {
        let (loses, gate) = network.clone();
        async move {
            if !loses.swap(false, SeqCst) {
                return Fate::Pass;
            }
            gate.wait().await;
            gate.wait().await;
            Fate::Close
        }
    })
    .await;
    let (lossy, direct) = (store(server, &server.url_at(proxy.port())).await, store(server, &server.url()).await);
    let mut version = create(&direct, "lost").await;
    for is_overwritten in [false, true] {
        let record = Record::new("lost");
        loses.store(true, SeqCst);
        let meanwhile = async {
            gate.wait().await;
            if is_overwritten {
                replace(&direct, "lost", record.write_id()).await;
            }
            gate.wait().await;
        };
        match soon("a write", async { tokio::join!(lossy.replace(&record, &version), meanwhile).0 }).await {
            Ok(reply) => assert!(!is_overwritten && matches!(reply.value, Write::Written(_)), "{reply:?}"),
            Err(error) => assert!(is_overwritten && error.applied() == Applied::Unknown, "{error}"),
        }
        version = record.write_id();
    }
}

#[tokio::test]
async fn a_dropped_request_frees_its_place_and_leaves_no_reply_behind() {
    let server = MySql::shared().await;
    let proxy = Proxy::to(server.port()).await;
    let store = store(server, &format!("{}?connections=1", server.url_at(proxy.port()))).await;
    let version = create(&store, "dropped").await;
    for is_silent in [false, true] {
        if is_silent {
            proxy.freeze();
        }
        // The proxy runs on this thread, so no reply can arrive during the first poll.
        assert!(!tasklock_tests::poll_once(std::pin::pin!(store.read("dropped"))));
        assert!(store.read("never written").await.unwrap().value.is_none());
    }
    replace(&store, "dropped", version).await;
}

#[tokio::test]
async fn one_silent_request_replaces_all_idle_connections() {
    let server = MySql::shared().await;
    let proxy = Proxy::to(server.port()).await;
    let store = store(server, &server.url_at(proxy.port())).await;
    tokio::try_join!(store.read("a"), store.read("b"), store.read("c")).unwrap();
    assert_eq!(proxy.accepted(), 3);
    proxy.freeze();
    assert!(timeout(Duration::from_millis(1100), store.read("a")).await.is_err());
    // A silent connection would keep the request for 10 s, and a new one would not be opened before that.
    let read = store.read("a");
    let opened = timeout(Duration::from_secs(9), eventually("a new connection", async || proxy.accepted() == 4));
    let (read, opened) = tokio::join!(read, opened);
    assert!(read.is_ok() && opened.is_ok(), "{read:?}");
}

#[tokio::test]
async fn another_engine_is_reported() {
    let server = MySql::shared().await;
    server.admin("CREATE TABLE shop.old LIKE shop.tasklock; ALTER TABLE shop.old ENGINE=Aria");
    let lock = tasklock::connect(format!("{}?table=old", server.user("archivist", "ALL ON shop.old"))).await.unwrap();
    let advice = lock.findings().await.unwrap().advice;
    assert!(advice.len() == 1 && advice[0].found == "engine = Aria", "{advice:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_careless_primary_works_is_reported_and_is_left_after_a_failover() {
    let careless = [
        "--server-id=1",
        "--log-bin=binlog",
        "--sync-binlog=0",
        "--innodb-flush-log-at-trx-commit=2",
        "--autocommit=0",
        "--transaction-isolation=READ-UNCOMMITTED",
        "--sql-mode=ANSI,NO_BACKSLASH_ESCAPES",
        "--default-time-zone=+05:30",
        "--default-storage-engine=MyISAM",
    ];
    let primary = MySql::with(Folder::new(), &careless);
    let replica = MySql::with(Folder::new(), &["--server-id=2", "--read-only", "--relay-log=relay"]);
    primary.admin("SET sql_log_bin = 0; CREATE USER copier; GRANT REPLICATION SLAVE ON *.* TO copier");
    primary.admin("SET sql_log_bin = 0; GRANT PROCESS ON *.* TO service");
    let source = format!("MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'copier'", primary.port());
    replica.admin(&format!("CHANGE MASTER TO {source}; START REPLICA"));
    assert_says(&refusal(&format!("{}?ssl-mode=REQUIRED", primary.url())).await, "does not support TLS");
    let error = tasklock::connect(replica.url()).await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("connect to the primary server"), "{error}");

    let (proxy, scene) = (Proxy::to(primary.port()).await, Scene::on(&primary));
    let lock = scene.locker_at(&format!("{}?quarantine=0", primary.url_at(proxy.port()))).await;
    let before = SystemTime::now();
    let guard = lock.key("job").ttl(Duration::from_secs(600)).acquire().await.unwrap();
    // Tokens follow the server's clock.
    let granted = UNIX_EPOCH + Duration::from_micros(guard.fencing_token().get());
    assert!(before - Duration::from_secs(60) < granted && granted < before + Duration::from_secs(600), "{granted:?}");
    let rows = "SELECT HEX(version) FROM shop.tasklock ORDER BY lock_key";
    let committed = primary.admin(rows);
    eventually("the replica has the lease", async || !committed.is_empty() && replica.admin(rows) == committed).await;

    let found = async |lock: &Locker| -> Vec<_> {
        lock.findings().await.unwrap().advice.into_iter().map(|it| it.found).collect()
    };
    let settings = ["innodb_flush_log_at_trx_commit = 2", "sync_binlog = 0", "asynchronous replicas: 1"];
    assert_eq!(found(&lock).await, settings);

    let root = format!("mysql://root@/shop?socket={}", primary.folder().file("socket").display());
    let (reader, administrator) = (store(&primary, &primary.url()).await, store(&primary, &root).await);
    primary.admin("SET GLOBAL read_only = 1");
    assert_says(&found(&lock).await.join("; "), "read_only = ON");
    assert_says(&format!("{:?}", lock.findings().await.unwrap().unchecked), "the rights INSERT");
    assert!(reader.read("job").await.unwrap_err().is_retryable());
    replica.admin("STOP REPLICA; SET GLOBAL read_only = 0");
    // `read_only` does not stop this user.
    assert_eq!(administrator.create(&Record::new("late")).await.unwrap_err().applied(), Applied::Unknown);

    // The connection to the former primary stays open.
    proxy.lead_to(replica.port());
    guard.extend(Duration::from_secs(900)).await.unwrap();
    assert_ne!(replica.admin(rows), committed);
    assert!(
        scene
            .locker_at(&format!("{}?quarantine=0", replica.url()))
            .await
            .key("job")
            .wait(Duration::ZERO)
            .acquire()
            .await
            .unwrap_err()
            .is_contended()
    );
}
