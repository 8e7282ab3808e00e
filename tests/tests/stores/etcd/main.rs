//! The common tests on etcd, and its keys, watches, time and findings.

mod cluster;
mod members;
#[cfg(feature = "stress")]
mod partitions;
mod security;

use std::{
    assert_matches,
    future::{pending, ready},
    sync::{Arc, Mutex},
    time::Duration,
};
use tasklock_tests::shared::suites;

use tasklock::{
    backend::{Applied, LeaseId},
    etcd::{EtcdConfig, EtcdStore, EtcdVersion},
    record::{Record, RecordStore as _, Write},
};
use tasklock_tests::{
    Scene, eventually,
    servers::{Fate, Proxy, Remote as _, Server as _, Side, etcd::Etcd},
    shared_tests, soon, text,
};
use tokio::{io::copy_bidirectional, task::JoinSet};

shared_tests!(Etcd {
    server: shared,
    column: "Kubernetes, etcd",
    processes: true,
    ttl: true,
    permanent: true,
    queue: true,
    readers: true,
    jobs: true,
    remote: true,
    durable: true,
    steady_load: true,
});

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_adapter_passes_its_suite() {
    suites::the_adapter_passes_its_suite(Etcd::shared().await).await;
}

pub(crate) async fn store(url: &str) -> EtcdStore {
    EtcdConfig::from_url(url).unwrap().connect().await.unwrap().store().clone()
}

/// Creates a record, or replaces this version.
pub(crate) async fn write(store: &EtcdStore, key: &str, version: Option<&EtcdVersion>) -> EtcdVersion {
    let record = Record::new(key);
    let reply = match version {
        Some(version) => store.replace(&record, version).await,
        None => store.create(&record).await,
    };
    match reply.unwrap().value {
        Write::Written(version) => version,
        Write::Conflict(present) => panic!("a conflict with {present:?}"),
    }
}

pub(crate) async fn findings(store: &EtcdStore) -> String {
    let advice = store.findings().await.unwrap().advice;
    advice.iter().map(|advice| format!("{}: {}\n", advice.found, advice.change)).collect()
}

/// Watches the key, replaces its record, and waits for the notification.
pub(crate) async fn assert_notifies(store: &EtcdStore, key: &str, since: &EtcdVersion) {
    let seen = Mutex::new(false);
    let note = |_| *seen.lock().unwrap() = true;
    let change = async {
        write(store, key, Some(since)).await;
        eventually("a notification", async || *seen.lock().unwrap()).await;
    };
    tokio::select! {
        biased;
        ended = store.watch(key, since, &note) => panic!("the watch has ended: {ended:?}"),
        () = change => {}
    }
}

/// Other keys, or a lease on them, would not exclude released clients.
#[tokio::test]
async fn a_lock_is_one_key_in_its_folder() {
    let server = Etcd::shared().await;
    for (path, folder) in [("", "/tasklock/"), ("/shop/locks", "/shop/locks/")] {
        let lock = tasklock::connect(&format!("{}{path}?prefix=frozen", server.plain_url())).await.unwrap();
        let _guard = lock.acquire("Job/7").await.unwrap();
        let shown = server.ctl(&format!("get {folder}frozen:Job/7 --write-out=fields"));
        assert!(shown.contains(r#"{\"format\":1,\"key\":\"frozen:Job/7\""#), "{shown}");
        assert!(shown.contains(r#""Lease" : 0"#), "{shown}");
    }
}

#[tokio::test]
async fn a_list_has_pages_and_only_the_records_of_its_folder() {
    let (server, folder) = (Etcd::shared().await, LeaseId::fresh());
    let outer = store(&format!("{}/{folder}", server.plain_url())).await;
    write(&store(&format!("{}/{folder}/inner", server.plain_url())).await, "a", None).await;
    server.ctl(&format!("put /{folder}/other text"));
    let writes = (0..250).map(|number| (outer.clone(), format!("é{number:03}")));
    let writes: JoinSet<_> = writes.map(|(store, key)| async move { write(&store, &key, None).await }).collect();
    writes.join_all().await;

    let first = outer.list("", None).await.unwrap();
    let second = outer.list("", Some(&first.next.unwrap())).await.unwrap();
    assert_eq!(second.next, None);
    let keys: Vec<_> = first.records.iter().chain(&second.records).map(Record::key).collect();
    assert_eq!(keys, (0..250).map(|number| format!("é{number:03}")).collect::<Vec<_>>());
    for key in ["inner/a", "other"] {
        assert!(!outer.read(key).await.unwrap_err().is_retryable());
    }
}

#[tokio::test]
async fn a_compaction_ends_an_old_watch_but_not_that_after_a_read() {
    let server = Etcd::with("");
    let store = store(&server.url()).await;
    let old = write(&store, "quiet", None).await;
    for key in ["a", "b", "c"] {
        write(&store, key, None).await;
    }
    server.ctl(&format!("compact {}", server.revision()));
    soon("the watch ends", store.watch("quiet", &old, &|_| panic!("no change"))).await.unwrap();

    let read = store.read("quiet").await.unwrap().value.unwrap();
    assert_notifies(&store, "quiet", &read.version).await;
}

#[tokio::test]
async fn watches_leave_streams_for_writes() {
    let server = Etcd::with("--max-concurrent-streams=8");
    let store = store(&server.url()).await;
    let version = write(&store, "job", None).await;
    let watches = (0..12).map(|_| (store.clone(), version.clone()));
    let mut watches: JoinSet<_> =
        watches.map(|(store, version)| async move { store.watch("job", &version, &|_| {}).await }).collect();
    for _ in 0..8 {
        let error = soon("a watch is refused", watches.join_next()).await.unwrap().unwrap().unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("--max-concurrent-streams"), "{error}");
    }
    let version = write(&store, "job", Some(&version)).await;
    watches.shutdown().await;
    assert_notifies(&store, "job", &version).await;
}

/// A cluster that is restored from a snapshot counts its revisions again, as a new one does.
#[tokio::test]
async fn a_revision_that_is_used_again_is_another_version() {
    let (first, second) = (Etcd::with(""), Etcd::with(""));
    let (before, after) = (store(&first.url()).await, store(&second.url()).await);
    let old = write(&before, "job", None).await;
    write(&after, "job", None).await;
    assert_eq!(first.revision(), second.revision());
    let reply = after.replace(&Record::new("job"), &old).await.unwrap();
    assert_matches!(reply.value, Write::Conflict(Some(_)), "{reply:?}");
}

#[tokio::test]
async fn a_write_without_a_reply_is_not_repeated() {
    let (server, key) = (Etcd::shared().await, LeaseId::fresh().to_string());
    let is_deaf = Arc::new(Mutex::new(false));
    let network = Arc::clone(&is_deaf);
    let fate = move |_: &[u8]| ready(if *network.lock().unwrap() { Fate::Lose } else { Fate::Pass });
    let proxy = Proxy::deciding(server.port(), Side::Server, fate).await;
    // The client has a second address to which it could send the write.
    let url = format!("{},127.0.0.1:{}", server.url_at(proxy.port()), proxy.port());
    let (lossy, direct) = (store(&url).await, store(&server.url()).await);
    let (version, record) = (write(&lossy, &key, None).await, Record::new(&key));

    *is_deaf.lock().unwrap() = true;
    let (outcome, ()) = tokio::join!(lossy.replace(&record, &version), async {
        eventually("the write is applied", async || direct.read(&key).await.unwrap().value.unwrap().record == record)
            .await;
        proxy.cut();
        *is_deaf.lock().unwrap() = false;
    });
    // A second request would have met a conflict.
    assert_eq!(outcome.unwrap_err().applied(), Applied::Unknown);
    eventually("the client connects again", async || lossy.read(&key).await.is_ok()).await;
}

#[tokio::test]
async fn locks_work_on_a_port_that_has_only_grpc() {
    let (server, scene) = (Etcd::shared().await, Scene::on(Etcd::shared().await));
    assert!(store(&server.url()).await.time().await.unwrap().is_some());
    let check = async |is_silent: bool| {
        let proxy = Proxy::with(server.port(), move |mut client, mut server| async move {
            let mut first = [0];
            match client.peek(&mut first).await {
                Ok(_) if first != *b"G" => drop(copy_bidirectional(&mut client, &mut server).await),
                _ if is_silent => pending().await,
                _ => {}
            }
        })
        .await;
        let (url, key) = (server.url_at(proxy.port()), format!("silent-{is_silent}"));
        let (first, second) = (scene.locker_at(&url).await, scene.locker().await);
        let guard = first.key(&*key).ttl(Duration::from_secs(60)).acquire().await.unwrap();
        assert!(second.inspect(&*key).await.unwrap().holders().next().is_some());
        guard.release().await.unwrap();
        second.acquire(&*key).await.unwrap().release().await.unwrap();
        if !is_silent {
            let findings = findings(&store(&url).await).await;
            assert!(findings.contains("no `Date`") && findings.contains("`http_port=`"), "{findings}");
            let with_port = store(&format!("{url}?http_port={}", server.port())).await;
            assert!(with_port.time().await.unwrap().is_some());
        }
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn doctor_finds_a_full_database() {
    let server = Etcd::with("--quota-backend-bytes=1000000");
    let store = store(&server.url()).await;
    assert_eq!(findings(&store).await, "");
    let record = |number| {
        let text = Record::new(format!("{number}")).encode();
        Record::decode(
            text.replace(r#""token":0"#, &format!(r#""token":0,"value":{{"text":"{:050000}"}}"#, 0)).as_bytes(),
        )
    };
    let full = async {
        for number in 0.. {
            store.create(&record(number).unwrap()).await?;
        }
        Ok::<_, tasklock::backend::BackendError>(())
    };
    let error = soon("the database is full", full).await.unwrap_err();
    assert!(error.applied() == Applied::Unknown && error.to_string().contains("etcdctl alarm disarm"), "{error}");

    let shown = text(&Scene::on(&server).show("doctor").await.stdout);
    assert!(shown.contains("alarm NOSPACE") && shown.contains("its quota is 976 KiB"), "{shown}");
}

#[tokio::test]
async fn idle_keys_go_after_a_short_command_and_at_a_sweep() {
    let (server, folder) = (Etcd::shared().await, LeaseId::fresh());
    let url = format!("{}/{folder}", server.plain_url());
    let (store, scene) = (store(&url).await, Scene::on(server).at(&url));
    let create_old = async |key| {
        let text = Record::new(key).encode().replace(r#""written":0"#, r#""written":1"#);
        store.create(&Record::decode(text.as_bytes()).unwrap()).await.unwrap();
    };
    let is_gone = async |key| store.read(key).await.unwrap().value.is_none();
    create_old("old").await;
    let is_swept = async || {
        server.ctl(&format!("del --prefix /{folder}/tasklock"));
        scene.run("run job", "true").await.status.success() && is_gone("old").await
    };
    eventually("a command sweeps within its second", is_swept).await;
    create_old("older").await;
    assert_eq!(text(&scene.show("sweep").await.stdout), "deleted 1 idle record\n");
    assert!(is_gone("older").await);
}

#[tokio::test]
async fn doctor_finds_that_nothing_is_compacted() {
    let server = Etcd::with("");
    let store = store(&server.url()).await;
    let writer = |(store, key): (EtcdStore, String)| async move {
        let mut version = None;
        for _ in 0..50 {
            version = Some(write(&store, &key, version.as_ref()).await);
        }
    };
    (0..100).map(|number| (store.clone(), format!("{number}"))).map(writer).collect::<JoinSet<_>>().join_all().await;
    let found = findings(&store).await;
    assert!(found.contains("none of 5001 revisions") && found.contains("--auto-compaction-retention"), "{found}");
    server.ctl("compact 100");
    assert_eq!(findings(&store).await, "");
}
