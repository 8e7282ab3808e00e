//! What the adapter sends, and what it makes of each reply.

use std::{
    assert_matches,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::{
    backend::{Applied, LeaseId},
    record::{Record, RecordStore as _, StoreTime, Write, name_of},
    s3::S3Store,
};
use tasklock_tests::{
    Scene,
    servers::{
        Proxy, Records as _, Remote as _, Server as _,
        s3::{KEY, Message, Minio, SECRET, url},
    },
    soon,
};
use tokio::{
    io::{self, AsyncReadExt as _, AsyncWriteExt as _},
    task::JoinSet,
};

/// A client behind a gateway that answers the next requests as planned, and forwards all others.
struct Planned {
    store: S3Store,
    plan: Arc<Mutex<Plan>>,
    gateway: Proxy,
}

#[derive(Default)]
struct Plan {
    /// `None` closes the connection.
    replies: Vec<Option<Message>>,
    methods: Vec<String>,
}

impl Planned {
    async fn new() -> Self {
        let (server, plan) = (Minio::shared().await, Arc::<Mutex<Plan>>::default());
        let shared = plan.clone();
        let serve = move |request: Message| {
            let mut plan = shared.lock().unwrap();
            plan.methods.push(request.method().to_owned());
            let planned = plan.replies.pop();
            async move { if let Some(reply) = planned { reply } else { Some(server.send(request).await) } }
        };
        let gateway = server.gateway(serve).await;
        Planned { store: server.connect(&server.url_at(gateway.port())).await.store().clone(), plan, gateway }
    }

    fn answer(&self, replies: impl IntoIterator<Item = Option<Message>, IntoIter: DoubleEndedIterator>) {
        *self.plan.lock().unwrap() = Plan { replies: replies.into_iter().rev().collect(), methods: Vec::new() };
    }

    fn methods(&self) -> Vec<String> {
        self.plan.lock().unwrap().methods.clone()
    }
}

fn new_record() -> Record {
    Record::new(format!("key-{}", LeaseId::fresh()))
}

fn refusal(status: u16, code: &str) -> Option<Message> {
    Some(Message::refusal(status, code))
}

#[tokio::test]
async fn each_write_is_sent_once_and_its_failure_has_the_right_meaning() {
    let (planned, record, etag) = (Planned::new().await, new_record(), "\"1\"".to_owned());
    let without_etag = Message { line: "HTTP/1.1 200 OK".to_owned(), ..Message::refusal(200, "") };
    for (reply, meaning) in [
        (refusal(412, "PreconditionFailed"), "conflict"),
        (refusal(409, "ConditionalRequestConflict"), "conflict"),
        (refusal(404, "NoSuchKey"), "conflict"),
        (None, "unknown"),
        (Some(without_etag), "unknown"),
        (refusal(500, "InternalError"), "unknown"),
        (refusal(502, ""), "unknown"),
        (refusal(503, "SlowDown"), "unknown"),
        (refusal(429, "TooManyRequests"), "transient"),
        (refusal(400, "RequestTimeout"), "transient"),
        (refusal(404, "NoSuchBucket"), "aws s3 mb"),
        (refusal(404, ""), "does not look like S3"),
        (refusal(403, "AccessDenied"), "s3:PutObject"),
        (refusal(400, "ExpiredToken"), "get new ones"),
        (refusal(501, "NotImplemented"), "does not support conditional writes"),
    ] {
        planned.answer([reply.clone(), reply.clone()]);
        for outcome in [planned.store.create(&record).await, planned.store.replace(&record, &etag).await] {
            assert!(!format!("{outcome:?}").contains("hunter2"), "{outcome:?}");
            let found = match outcome.map(|reply| reply.value) {
                Ok(Write::Written(_)) => "written".to_owned(),
                Ok(Write::Conflict(_)) => "conflict".to_owned(),
                Err(error) if error.applied() == Applied::Unknown => "unknown".to_owned(),
                Err(error) if error.is_retryable() => "transient".to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(meaning), "{reply:?}: {found}");
        }
        assert_eq!(planned.methods(), ["PUT", "PUT"], "{reply:?}");
    }
}

#[tokio::test]
async fn an_old_signature_is_replaced_and_a_wrong_clock_is_named() {
    let planned = Planned::new().await;
    for old in [refusal(403, "RequestTimeTooSkewed"), refusal(400, "RequestExpired")] {
        let record = new_record();
        planned.answer([old.clone()]);
        assert_matches!(planned.store.create(&record).await.unwrap().value, Write::Written(_));
        planned.answer([old.clone()]);
        assert!(planned.store.read(record.key()).await.unwrap().value.is_some());
        planned.answer(vec![old; 4]);
        let error = planned.store.create(&record).await.unwrap_err();
        assert!(!error.is_retryable() && error.to_string().contains("correct the clock"), "{error}");
    }
}

#[tokio::test]
async fn a_denial_keeps_the_reason() {
    let server = Minio::shared().await;
    let gateway = server.gateway(move |request| async move {
        let mut denial = Message::refusal(403, "AccessDenied");
        denial.body = denial.body.replace("No.", "no policy allows kms:GenerateDataKey");
        Some(if request.method() == "PUT" { denial } else { server.send(request).await })
    });
    let gateway = gateway.await;
    let lock = Scene::on(server).locker_at(&server.url_at(gateway.port())).await;
    for said in
        [lock.acquire("job").await.unwrap_err().to_string(), format!("{:?}", lock.findings().await.unwrap().advice)]
    {
        assert!(said.contains("kms:GenerateDataKey"), "{said}");
    }
}

#[tokio::test]
async fn reads_and_lists_have_three_attempts() {
    let (planned, record) = (Planned::new().await, new_record());
    planned.store.create(&record).await.unwrap();
    planned.answer([None, refusal(503, "SlowDown")]);
    assert!(planned.store.read(record.key()).await.unwrap().value.is_some());
    planned.answer([refusal(500, "InternalError"), None]);
    assert_eq!(planned.store.list(record.key(), None).await.unwrap().records, std::slice::from_ref(&record));
    planned.answer([None, None, refusal(500, "InternalError")]);
    let error = planned.store.read(record.key()).await.unwrap_err();
    assert!(error.is_retryable() && error.applied() == Applied::No, "{error}");
    assert!(error.to_string().contains("InternalError (No.)"), "the reason of the server is missing: {error}");
}

#[tokio::test]
async fn a_record_is_missing_only_if_the_store_says_so() {
    let (planned, record, denied) = (Planned::new().await, new_record(), refusal(403, "AccessDenied"));
    let read = async |replies: &[Option<Message>]| {
        planned.answer(replies.to_vec());
        planned.store.read(record.key()).await.map(|reply| (reply.value.is_some(), reply.time.is_some()))
    };
    assert!(read(&[refusal(404, "")]).await.is_err());
    assert!(read(&[refusal(404, "NoSuchBucket")]).await.is_err());
    // The client may list its folder, but not the whole bucket.
    assert_eq!(read(std::slice::from_ref(&denied)).await.unwrap(), (false, true));
    planned.store.create(&record).await.unwrap();
    assert_eq!(read(std::slice::from_ref(&denied)).await.unwrap(), (true, true));
    let error = read(&[denied.clone(), denied]).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("s3:ListBucket"), "{error}");
}

#[tokio::test]
async fn the_time_is_the_header_date() {
    let (planned, record) = (Planned::new().await, new_record());
    let time = Some(StoreTime::new(Duration::from_secs(784_111_777), Duration::from_secs(1)));
    let dated = |line: &str, body: String| {
        let headers = [("date", "Sun, 06 Nov 1994 08:49:37 GMT"), ("etag", "\"1\"")];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Some(Message { line: format!("HTTP/1.1 {line}"), headers, body })
    };
    planned.answer([
        dated("200 OK", record.encode()),
        dated("404 Not Found", Message::refusal(404, "NoSuchKey").body),
        dated("200 OK", String::new()),
        dated("412 Precondition Failed", String::new()),
    ]);
    for _ in 0..2 {
        assert_eq!(planned.store.read(record.key()).await.unwrap().time, time);
    }
    for _ in 0..2 {
        assert_eq!(planned.store.create(&record).await.unwrap().time, time);
    }
}

/// MinIO closes the connection. This network keeps the close from the client until its next request, as a long distance does.
#[tokio::test]
async fn no_write_uses_the_connection_of_a_conflict() {
    let (server, record) = (Minio::shared().await, new_record());
    let network = Proxy::with(server.port(), |mut client, mut server| async move {
        let ((mut requests, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());
        tokio::select! {
            _ = io::copy(&mut requests, &mut to_server) => return,
            _ = io::copy(&mut replies, &mut to_client) => {}
        }
        let _ = (requests.read_u8().await, to_client.shutdown().await);
    });
    let network = network.await;
    let store = server.connect(&server.url_at(network.port())).await.store().clone();
    store.create(&record).await.unwrap();
    for _ in 0..20 {
        assert_matches!(store.create(&record).await.unwrap().value, Write::Conflict(_));
    }
}

#[tokio::test]
async fn a_read_succeeds_after_the_network_has_forgotten_all_connections() {
    let (planned, record) = (Planned::new().await, new_record());
    let mut reads = JoinSet::new();
    for store in vec![planned.store.clone(); 8] {
        reads.spawn(async move { store.read("key").await.unwrap() });
    }
    reads.join_all().await;
    planned.gateway.freeze();
    soon("a read", planned.store.read("key")).await.unwrap();
    soon("a write", planned.store.create(&record)).await.unwrap();
}

/// Released clients have written such objects.
#[tokio::test]
async fn the_format_is_frozen() {
    const OBJECT: &str = "/locks/format%201/abc-ba7816bf8f01cfea414140de5dae2223.json";
    const RECORD: &str = r#"{"format":1,"key":"abc","write":"000000000000000000000000000000ff","written":1,"token":7}"#;
    let server = Minio::shared().await;
    server.put(OBJECT, RECORD).await;
    let backend = server.connect(&url(&format!("{KEY}:{SECRET}@locks/format%201/"), server.port())).await;
    let (stored, next) = (backend.store().read("abc").await.unwrap().value.unwrap(), Record::new("abc"));
    assert_eq!(stored.record.encode(), RECORD);
    backend.store().replace(&next, &stored.version).await.unwrap();
    let object = server.send(Message::request("GET", OBJECT, "")).await;
    assert_eq!((object.body, &*object.headers["content-type"]), (next.encode(), "application/json"));
}

#[tokio::test]
async fn other_objects_are_not_listed_and_not_overwritten() {
    let server = Minio::shared().await;
    let bucket = server.bucket().await;
    let store = server.connect(&url(&format!("{KEY}:{SECRET}@{bucket}"), server.port())).await.store().clone();
    let (record, object) = (Record::new("key-real"), |key| format!("/{bucket}/{}.json", name_of(key)));
    store.create(&record).await.unwrap();
    server.put(&format!("/{bucket}/key-notes.txt"), "text").await;
    server.put(&format!("/{bucket}/key-folder/{}.json", name_of("key-real")), &record.encode()).await;
    for (key, content, problem) in [
        ("key-text", "text".to_owned(), "not a tasklock record"),
        ("key-empty", String::new(), "not a tasklock record"),
        ("key-copy", record.encode(), "another key"),
        ("key-large", " ".repeat(5 << 20), "exceeds 4 MiB"),
    ] {
        server.put(&object(key), &content).await;
        let error = store.read(key).await.unwrap_err();
        assert!(!error.is_retryable() && error.to_string().contains(problem), "{error}");
    }
    assert_eq!(store.list("key", None).await.unwrap().records, [record]);
}

#[tokio::test]
async fn a_list_has_pages() {
    let (store, prefix) = (Minio::shared().await.client().await.store().clone(), new_record().key().to_owned());
    for number in 0..101 {
        store.create(&Record::new(format!("{prefix}:{number}"))).await.unwrap();
    }
    let first = store.list(&prefix, None).await.unwrap();
    let second = store.list(&prefix, first.next.as_deref()).await.unwrap();
    assert_eq!((first.records.len(), second.records.len(), second.next), (100, 1, None));
}

#[tokio::test]
async fn a_free_lock_costs_two_writes_and_deletes_nothing() {
    let (planned, scene) = (Planned::new().await, Scene::on(Minio::shared().await));
    let url = Minio::shared().await.url_at(planned.gateway.port());
    let (first, second) = (scene.locker_at(&url).await, scene.locker_at(&url).await);
    for (lock, writes) in [(&first, 3), (&first, 2), (&second, 2)] {
        planned.answer([]);
        lock.key("job").ttl(Duration::from_secs(600)).acquire().await.unwrap().release().await.unwrap();
        // A busy machine repeats slow reads.
        let changes: Vec<_> = planned.methods().into_iter().filter(|method| method != "GET").collect();
        assert_eq!(changes, vec!["PUT"; writes]);
    }
}

/// Returns a locker with many idle connections through this network. It knows the record of `job`, so a try begins with a write.
async fn with_idle_connections(scene: &Scene<'_>, network: &Proxy) -> tasklock::Locker {
    let server = Minio::shared().await;
    let lock = scene.locker_at(&server.url_at(network.port())).await;
    lock.acquire("job").await.unwrap().release().await.unwrap();
    let reads = (0..24).map(|number| lock.inspect(format!("key-{number}")));
    futures_util::future::try_join_all(reads).await.unwrap();
    lock
}

#[tokio::test]
async fn a_try_succeeds_if_each_idle_connection_breaks_at_its_next_use() {
    let (forget, forgotten) = tokio::sync::watch::channel(());
    let network = Proxy::forgetting(Minio::shared().await.port(), forgotten).await;
    let lock = with_idle_connections(&Scene::on(Minio::shared().await), &network).await;
    forget.send_replace(());
    assert!(lock.acquire_if_free("job").await.unwrap().is_some());
}

#[cfg(feature = "stress")]
mod long {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use tasklock::{Ttl, When};
    use tokio::time::sleep;

    use super::*;

    /// After this time, a connection counts as idle.
    const IDLE: Duration = Duration::from_millis(200);

    #[tokio::test]
    async fn a_try_succeeds_after_the_network_has_forgotten_all_connections() {
        let server = Minio::shared().await;
        for is_record_changed in [false, true] {
            let network = Proxy::to(server.port()).await;
            let scene = Scene::on(server);
            let lock = with_idle_connections(&scene, &network).await;
            network.freeze();
            if is_record_changed {
                scene.locker().await.synchronized("job", async {}).await.unwrap();
            }
            sleep(IDLE).await;
            assert!(lock.acquire_if_free("job").await.unwrap().is_some());
        }
    }

    /// The first write stays unanswered, as on a connection to a server that has failed. Its first copy meets the failover.
    #[tokio::test]
    async fn a_copy_that_fails_is_repeated() {
        let server = Minio::shared().await;
        let try_with = async |failure: Option<Message>| {
            let writes = Arc::new(AtomicUsize::new(2));
            let counted = writes.clone();
            let gateway = server.gateway(move |request| {
                let number = (request.method() == "PUT").then(|| counted.fetch_add(1, SeqCst));
                let failure = failure.clone();
                async move {
                    match number {
                        Some(0) => std::future::pending().await,
                        Some(1) => failure,
                        _ => Some(server.send(request).await),
                    }
                }
            });
            let gateway = gateway.await;
            let lock = with_idle_connections(&Scene::on(server), &gateway).await;
            writes.store(0, SeqCst);
            sleep(IDLE).await;
            let _guard = lock.acquire("job").await.unwrap();
            assert_eq!(writes.load(SeqCst), 3);
        };
        let overlap = refusal(409, "ConditionalRequestConflict");
        tokio::join!(try_with(None), try_with(refusal(503, "SlowDown")), try_with(overlap));
    }

    /// The slow write has taken effect, so a copy meets a conflict.
    #[tokio::test]
    async fn only_an_acquisition_sends_a_copy_of_a_slow_write() {
        let server = Minio::shared().await;
        let writes = Arc::new(AtomicUsize::new(1));
        let counted = writes.clone();
        let gateway = server.gateway(move |request| {
            let is_slow = request.method() == "PUT" && counted.fetch_add(1, SeqCst) == 0;
            async move {
                let reply = server.send(request).await;
                sleep(Duration::from_secs(if is_slow { 5 } else { 0 })).await;
                Some(reply)
            }
        });
        let gateway = gateway.await;
        let lock = with_idle_connections(&Scene::on(server), &gateway).await;
        writes.store(0, SeqCst);

        sleep(IDLE).await;
        assert!(lock.value("job").set_if(When::Absent, "text", Ttl::Never).await.unwrap());
        assert_eq!(writes.swap(0, SeqCst), 1);
        sleep(IDLE).await;
        let _guard = lock.key("job").ttl(Duration::from_secs(600)).acquire_if_free().await.unwrap().unwrap();
        assert_eq!(writes.swap(0, SeqCst), 2);
        sleep(IDLE).await;
        assert!(lock.break_lock("job").await.unwrap());
        assert_eq!(writes.load(SeqCst), 1);
    }
}
