//! Replies that a real API server gives only at moments that a test cannot choose. A script stands in for the server.

use std::{
    collections::VecDeque,
    fs,
    sync::{Arc, Mutex},
};

use serde_json::{Value, json};
use tasklock::{
    backend::Applied,
    kubernetes::{KubernetesConfig, KubernetesStore},
    record::{Record, RecordStore as _},
};
use tasklock_tests::servers::{Folder, kubernetes::kubeconfig};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

/// Connects to a server that gives these replies after those for `connect`. The list gets the first line of each request.
async fn scripted(replies: Vec<(u16, Value)>) -> (KubernetesStore, Arc<Mutex<Vec<String>>>) {
    connected_after((201, lease("1")), replies).await
}

/// `trial` is the reply to the write of `connect`. A text is sent as it is, and with a 429 it demands a pause of 30 s.
async fn connected_after(
    trial: (u16, Value),
    replies: Vec<(u16, Value)>,
) -> (KubernetesStore, Arc<Mutex<Vec<String>>>) {
    let (listener, folder) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Folder::new());
    let cluster = json!({ "server": format!("http://{}", listener.local_addr().unwrap()) });
    fs::write(folder.file("config"), kubeconfig(&cluster, &json!({})).to_string()).unwrap();
    let mut replies: VecDeque<_> = [(200, lease("1")), trial].into_iter().chain(replies).collect();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Some((status, body)) = replies.pop_front() {
            let (mut client, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while client.read_line(&mut head).await.unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            client.read_exact(&mut vec![0; length.unwrap_or(0)]).await.unwrap();
            seen.lock().unwrap().extend(head.lines().next().map(str::to_owned));
            let pause = if status == 429 && body.is_string() { 30 } else { 0 };
            let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
            let reply = format!("HTTP/1.1 {status} -\r\nconnection: close\r\nretry-after: {pause}\r\n\r\n{body}\n");
            client.write_all(reply.as_bytes()).await.unwrap();
        }
    });
    let store = KubernetesConfig::new().kubeconfig(folder.file("config")).connect().await.unwrap().store().clone();
    requests.lock().unwrap().clear();
    (store, requests)
}

fn lease(version: &str) -> Value {
    json!({ "metadata": { "name": "a", "uid": "u", "resourceVersion": version } })
}

#[tokio::test]
async fn a_write_is_sent_once() {
    let (store, requests) = scripted(vec![(503, json!({})), (201, lease("2"))]).await;
    assert_eq!(store.create(&Record::new("a")).await.unwrap_err().applied(), Applied::Unknown);
    assert_eq!(requests.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn a_failed_write_stops_no_reader() {
    let webhook = json!({ "kind": "Status", "message": "failed calling webhook" });
    for status in [400, 500] {
        let (store, _) = connected_after((status, webhook.clone()), vec![(200, lease("1"))]).await;
        store.ping().await.unwrap();
    }
}

#[tokio::test]
async fn throttling_is_obeyed_and_quoted() {
    let replies = vec![(429, json!({})), (200, lease("1")), (429, json!("Too many requests.")), (200, lease("1"))];
    let (store, requests) = scripted(replies).await;
    store.ping().await.unwrap();
    for said in ["Too many requests.", "asks clients to wait"] {
        let error = store.ping().await.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains(said), "{error}");
    }
    assert_eq!(requests.lock().unwrap().len(), 3);
}

#[tokio::test]
async fn rights_that_the_server_does_not_show_are_unchecked() {
    let (store, _) = scripted(vec![(404, json!({})); 5]).await;
    let unchecked = store.findings().await.unwrap().unchecked;
    assert!(unchecked.len() == 5 && unchecked[0].needs.contains("selfsubjectaccessreviews"), "{unchecked:?}");
}

#[tokio::test]
async fn the_404_of_a_proxy_is_no_missing_lease() {
    let (store, _) = scripted(vec![(404, json!("Not Found"))]).await;
    let error = store.read("a").await.unwrap_err().to_string();
    assert!(error.contains("is an API server"), "{error}");
}

#[tokio::test]
async fn the_refusal_of_a_starting_server_is_temporary() {
    let refusal = || (403, json!({ "kind": "Status", "message": "User cannot get resource" }));
    let (store, _) = scripted(vec![refusal(), refusal(), refusal(), (200, json!("ok")), (200, lease("1"))]).await;
    assert!(store.read("a").await.unwrap_err().is_retryable());
    assert!(store.read("a").await.unwrap().value.is_some(), "the server became ready after its refusal");
}

/// Otherwise the waiters of a lock that is rarely renewed would never be notified.
#[tokio::test]
async fn a_watch_from_a_forgotten_version_begins_at_the_present() {
    let event = |kind, object| (200, json!({ "type": kind, "object": object }));
    let too_old = || event("ERROR", json!({ "code": 410 }));
    let unchanged = [too_old(), (200, lease("1")), event("MODIFIED", lease("2"))];
    let replies = [(200, lease("1"))].into_iter().chain(unchanged).chain([too_old(), (200, lease("3"))]);
    let (store, requests) = scripted(replies.collect()).await;
    let (since, changes) = (store.read("a").await.unwrap().value.unwrap().version, Mutex::new(0));
    for _ in 0..2 {
        store.watch("a", &since, &|_| *changes.lock().unwrap() += 1).await.unwrap();
    }
    let requests = requests.lock().unwrap();
    assert_eq!((*changes.lock().unwrap(), requests.len()), (1, 6));
    assert!(requests[1].contains("resourceVersion=1&") && requests[3].contains("resourceVersion=&"), "{requests:?}");
}
