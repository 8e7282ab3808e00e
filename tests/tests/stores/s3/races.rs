//! Servers whose conditions fail only when writes overlap, imitated by a gateway before MinIO.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use serde_json::Value;
use tasklock_tests::{
    Shell,
    servers::{
        Proxy, Server as _,
        s3::{KEY, Message, Minio, SECRET, url},
    },
    status, text,
};
use tokio::time::sleep;

use super::connecting::assert_refused;

async fn shell_behind(gateway: &Proxy) -> Shell {
    let server = Minio::shared().await;
    let bucket = server.bucket().await;
    let shell = Shell::new(url(&format!("{KEY}:{SECRET}@{bucket}/locks"), gateway.port()));
    Shell { environment: server.environment(), ..shell }
}

/// Returns the exit status of `doctor`, the finding of the race, and whether another check has failed.
pub(super) async fn doctor(shell: &Shell) -> (i32, Value, bool) {
    let output = shell.show("doctor --json").await;
    let mut findings: Vec<Value> =
        text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let race = findings.pop().filter(|last| last["check"] == "race").unwrap_or_else(|| panic!("{output:?}"));
    (status(&output), race, findings.iter().any(|finding| !finding["advice"].is_null()))
}

/// The gateway checks the condition, and writes a moment later. Each request alone gets the right answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_finds_a_server_that_checks_and_writes_in_two_steps() {
    let server = Minio::shared().await;
    let gateway = server.gateway(move |mut request| async move {
        if request.method() == "PUT" {
            let present = server.send(Message::request("GET", request.target(), "")).await;
            request.headers.remove("if-none-match");
            if request.headers.remove("if-match").as_ref() != present.headers.get("etag") {
                return Some(Message::refusal(412, "PreconditionFailed"));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Some(server.send(request).await)
    });
    let gateway = gateway.await;
    let (status, race, _) = doctor(&shell_behind(&gateway).await).await;
    assert_eq!((status, race["verdict"].as_str()), (1, Some("unsafe")), "{race}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttling_leaves_the_race_unchecked() {
    let server = Minio::shared().await;
    let gateway = server.gateway(move |request| async move {
        let is_throttled = request.method() == "PUT" && request.target().contains("doctor-race");
        Some(if is_throttled { Message::refusal(503, "SlowDown") } else { server.send(request).await })
    });
    let gateway = gateway.await;
    let (status, race, has_other_advice) = doctor(&shell_behind(&gateway).await).await;
    assert!(race["advice"].is_null() && race["unchecked"].as_str().is_some_and(|it| it.contains("SlowDown")), "{race}");
    assert_eq!(status, i32::from(has_other_advice));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_version_that_is_known_to_be_unsafe_is_rejected() {
    let server = Minio::shared().await;
    let mut counts = Vec::new();
    for name in ["SeaweedFS 30GB 4.17", "SeaweedFS 30GB 4.18"] {
        let requests = Arc::new(AtomicUsize::new(0));
        let count = requests.clone();
        let gateway = server.gateway(move |request| {
            count.fetch_add(1, SeqCst);
            async move {
                let mut reply = server.send(request).await;
                reply.headers.insert("server".to_owned(), name.to_owned());
                Some(reply)
            }
        });
        let gateway = gateway.await;
        let shell = shell_behind(&gateway).await;
        if name.ends_with("4.17") {
            assert_refused(&shell.url, "is SeaweedFS 4.17").await;
        } else {
            tasklock::connect(&shell.url).await.unwrap();
        }
        counts.push(requests.load(SeqCst));
    }
    // The first read, and then the six requests that check the conditions in a new folder.
    assert_eq!(counts, [1, 7]);
}
