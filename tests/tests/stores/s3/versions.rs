//! Real SeaweedFS servers. `cargo xtask stress versions` gives each test its version.

use serde_json::Value;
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
const MOST_DRILLS: usize = 10;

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

/// The server delays a write that meets another one by 2 s, 4.5 s or 8 s, and a client of the drill waits for only 5 s. If that hits a
/// client's last attempt, the drill rightly has no verdict. Only such a drill is repeated.
async fn assert_drill_passes(server: &Seaweed) {
    let shell = Shell::new(address(server.port));
    for _ in 0..MOST_DRILLS {
        let drill = shell.command("doctor --stress 1m --json").output().await.unwrap();
        let race: Value = serde_json::from_str(text(&drill.stdout).lines().last().unwrap()).unwrap();
        assert_eq!(race["violation_count"], 0, "{drill:?}");
        if race["verdict"] == "no_violation" {
            return;
        }
        let mut gaps = race["result"].as_str().unwrap().split("; ");
        assert!(gaps.all(|gap| gap.contains("were failing at the end")), "{race}");
        println!("{race}");
    }
    panic!("none of {MOST_DRILLS} drills has reached a verdict");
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
    assert_drill_passes(&server).await;

    let address = format!("{}&clock_margin=0s", address(server.port));
    suites::run_all(async || tasklock::s3::S3Config::from_url(&address).unwrap().connect().await.unwrap()).await;
}
