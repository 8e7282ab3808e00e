//! Real SeaweedFS servers. `cargo xtask stress versions` gives each test its version.

use tasklock_tests::{
    Shell,
    servers::{
        Proxy,
        s3::{KEY, SECRET, Seaweed, gateway, send, url},
    },
    shared::suites,
    text,
};

use super::{connecting::assert_refused, races::doctor};

const RUNS: usize = 20;

fn address(port: u16) -> String {
    url(&format!("{KEY}:{SECRET}@locks/team"), port)
}

/// Returns the verdicts of `doctor` through a gateway that hides the server's name.
async fn verdicts(server: &Seaweed) -> Vec<String> {
    let port = server.port;
    let hide_name = move |request| async move {
        let mut reply = send(port, request).await;
        reply.headers.remove("server");
        Some(reply)
    };
    let nameless: Proxy = gateway(port, hide_name).await;
    let shell = Shell::new(address(nameless.port()));
    let mut verdicts = Vec::new();
    for _ in 0..RUNS {
        let (_, race, _) = doctor(&shell).await;
        verdicts.push(race["verdict"].as_str().unwrap().to_owned());
    }
    verdicts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unsafe_seaweedfs_is_rejected_and_fails_the_race() {
    let server = Seaweed::start().await;
    assert_refused(&address(server.port), "is SeaweedFS 4.09").await;
    let verdicts = verdicts(&server).await;
    assert!(verdicts.iter().filter(|verdict| *verdict == "unsafe").count() >= RUNS - 1, "{verdicts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repaired_seaweedfs_passes_the_race_and_the_suite() {
    let server = Seaweed::start().await;
    // This server takes seconds for concurrent writes to one object, so only a longer race sees enough answers.
    let verdicts = verdicts(&server).await;
    assert!(verdicts.iter().all(|verdict| verdict != "unsafe"), "{verdicts:?}");
    let drill = Shell::new(address(server.port)).command("doctor --stress 1m").output().await.unwrap();
    assert!(text(&drill.stdout).contains("no violation seen"), "{drill:?}");

    let address = format!("{}&clock_margin=0s", address(server.port));
    suites::run_all(async || tasklock::s3::S3Config::from_url(&address).unwrap().connect().await.unwrap()).await;
}
