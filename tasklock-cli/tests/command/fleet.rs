//! `tasklock fleet`.

use std::future::pending;

use rustix::process::Signal;
use serde_json::{Value, json};
use tasklock_tests::{Shell, eventually, processes::signal, status, text};

use crate::{ended, json};

const WORK: &str = "echo >> started; exec sleep 1000";

async fn check(shell: &Shell, flags: &str) -> (i32, String) {
    let output = shell.show(&format!("fleet outbox --check{flags}")).await;
    (status(&output), text(&output.stdout))
}

#[tokio::test]
async fn the_check_fails_until_each_shard_has_an_owner() {
    let shell = Shell::of_files();
    let nobody = (1, "FAILED: no instance runs the shards of \"outbox\"\n".to_owned());
    assert_eq!([check(&shell, "").await, check(&shell, " --count 3").await], [nobody.clone(), nobody]);

    let _small = shell.start("shards outbox --count 3 --ttl 3 --max-shards 1 --name small", WORK);
    shell.lines("started", 1).await;
    assert_eq!(check(&shell, "").await, (1, "FAILED: 2 of 3 shards have no owner: 1, 2\n".to_owned()));

    let _large = shell.start("shards outbox --count 3 --ttl 3 --name large", WORK);
    shell.lines("started", 3).await;
    assert_eq!(check(&shell, "").await, (0, "OK: all 3 shards have an owner\n".to_owned()));
}

#[tokio::test]
async fn the_tables_and_json_show_owners_and_shares() {
    let shell = Shell::of_files();
    let _instance = shell.start("shards outbox --count 3 --max-shards 2 --name web", WORK);
    shell.lines("started", 2).await;

    let shown = shell.show("fleet outbox --count 8").await;
    assert!(status(&shown) == 0 && text(&shown.stderr).contains("--count is 8, but"), "{shown:?}");
    // The second column has the times.
    let without_time = |line: &str| {
        let words = line.split_whitespace().enumerate();
        words.filter(|(column, _)| *column != 1).map(|(_, word)| word).collect::<Vec<_>>().join(" ")
    };
    let lines: Vec<_> = text(&shown.stdout).lines().take(7).map(without_time).collect();
    assert_eq!(
        lines,
        ["INSTANCE OWNS SHARE LIMIT STATE", "web 2 2 2 living", "", "SHARD OWNER", "0 web", "1 web", "2 none"]
    );

    let fleet = json(&shell, "fleet outbox --json").await;
    let instance = &fleet["instances"][0];
    assert_eq!([&fleet["count"], &fleet["unowned"]], [&json!(3), &json!([2])]);
    assert_eq!([&instance["shards"], &instance["share"], &instance["limit"]], [&json!([0, 1]), &json!(2), &json!(2)]);
    assert_eq!([&fleet["shards"][1]["holder"]["owner"], &fleet["shards"][2]["holder"]], [&json!("web"), &json!(null)]);
}

#[tokio::test]
async fn instances_with_another_count_are_shown() {
    let shell = Shell::of_files();
    let old = shell.start("shards outbox --count 2 --name old", WORK);
    shell.lines("started", 2).await;
    let new = shell.start("shards outbox --count 3 --name new", WORK);
    eventually("it waits", async || json(&shell, "fleet outbox --json").await["waiting"] != json!([])).await;
    let fleet = json(&shell, "fleet outbox --json").await;
    assert_eq!([&fleet["waiting"][0]["holder"]["owner"], &fleet["waiting"][0]["count"]], [&json!("new"), &json!(3)]);
    assert_eq!((&fleet["count"], fleet["instances"].as_array().unwrap().len()), (&json!(2), 1));
    let shown = text(&shell.show("fleet outbox").await.stdout);
    assert!(shown.lines().any(|line| line.starts_with("new ") && line.ends_with("waiting with count 3")), "{shown}");
    let waiting = "; waiting with another count: new (count 3)\n";
    assert_eq!(check(&shell, "").await, (0, format!("OK: all 2 shards have an owner{waiting}")));

    signal(new.id().unwrap(), Signal::STOP);
    signal(old.id().unwrap(), Signal::TERM);
    ended(old).await;
    let changing = "FAILED: the count of \"outbox\" is changing, and no shard has an owner yet";
    assert_eq!(check(&shell, "").await, (1, format!("{changing}{waiting}")));
    signal(new.id().unwrap(), Signal::KILL);
    ended(new).await;
    assert_eq!(check(&shell, "").await, (1, "FAILED: no instance runs the shards of \"outbox\"\n".to_owned()));
}

/// Two containers on one host have equal process IDs.
#[tokio::test]
async fn each_shard_counts_once_among_equal_instances() {
    let shell = Shell::of_files();
    let lock = tasklock::connect(&shell.url).await.unwrap();
    let instance = || lock.shards("outbox", 4).max_shards(2).until(pending::<()>()).run(async |_| pending().await);
    let _instances = [tokio::spawn(instance()), tokio::spawn(instance())];
    eventually("all work", async || check(&shell, "").await.0 == 0).await;
    let shown = shell.show("fleet outbox --json").await;
    let fleet: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!([0, 1].map(|instance| fleet["instances"][instance]["shards"].as_array().unwrap().len()), [2, 2]);
    assert!(text(&shown.stderr).contains("are estimates"), "{shown:?}");
}

#[tokio::test]
async fn a_wrong_count_or_limit_is_a_usage_error() {
    let shell = Shell::of_files();
    for words in ["fleet outbox --count 0", "fleet outbox --count 257", "shards outbox --count 2 --max-shards 0 true"] {
        assert_eq!(status(&shell.show(words).await), 64, "{words}");
    }
}
