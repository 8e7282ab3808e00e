//! Commands for operators.

use std::{assert_matches, process::Stdio};

use tasklock_tests::servers::{RedisQuorum, RedisServer, RedisSettings};

use super::{Shell, status, text};

#[tokio::test]
async fn holders_are_shown() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let mut holder = shell.start("run team/7", "echo in > in; exec sleep 1000");
    let _in = shell.written("in").await;
    let table = text(&shell.show("who team/7 team/8").await.stdout);
    let lines: Vec<_> = table.lines().collect();
    assert!(lines[1].starts_with("team/7 ") && lines[1].contains(" tasklock@"), "{table}");
    assert!(lines[2].ends_with("free") && lines.iter().all(|line| line.len() <= 80), "{table}");
    let json = text(&shell.show("who team/7 --json").await.stdout);
    assert!(json.contains(r#""key":"team/7""#) && json.contains(r#""application":"tasklock""#), "{json}");
    assert!(json.contains(r#""overdue":false"#) && !table.contains("overdue"), "{json}\n{table}");
    assert_eq!(status(&shell.show("who team/8").await), 1);
    holder.kill().await.unwrap();
}

#[tokio::test]
async fn locks_are_listed() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script = "tasklock=$0; test -e in || echo in > in; exec sleep 1000";
    let mut holders = ["run b", "run a1", "run a2"].map(|words| shell.start(words, script));
    tasklock_tests::eventually("all are held", async || text(&shell.show("ls").await.stdout).lines().count() == 4)
        .await;
    let listed = text(&shell.show("ls a").await.stdout);
    let keys: Vec<_> = listed.lines().skip(1).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(keys, ["a1", "a2"]);
    let some = text(&shell.show("ls --limit 1").await.stdout);
    assert!(some.lines().count() == 3 && some.contains("more locks"), "{some}");
    for holder in &mut holders {
        holder.kill().await.unwrap();
    }
}

#[tokio::test]
async fn locks_of_a_quorum_are_listed() {
    let quorum = RedisQuorum::start("").await;
    let shell = Shell::new(quorum.url());
    let mut holder = shell.start("run job", "echo in > in; exec sleep 1000");
    let _in = shell.written("in").await;
    let listed = text(&shell.show("ls").await.stdout);
    assert!(listed.lines().count() == 2 && listed.contains("\njob "), "{listed}");
    holder.kill().await.unwrap();
}

#[tokio::test]
async fn a_closed_pipe_is_no_error() {
    let shell = Shell::of_files();
    let mut command = shell.command("who job");
    let mut shown = command.stdout(Stdio::piped()).spawn().unwrap();
    drop(shown.stdout.take());
    let ended = shown.wait_with_output().await.unwrap();
    assert!(!text(&ended.stderr).contains("panic"), "{ended:?}");
}

#[tokio::test]
async fn a_store_is_checked() {
    let server = RedisServer::durable();
    let shell = Shell::new(server.url());
    let healthy = shell.show("doctor").await;
    let report = text(&healthy.stdout);
    for check in ["store", "reply", "lock", "clock"] {
        assert!(report.contains(&format!("ok  {check}")), "{report}");
    }
    assert!(status(&healthy) == 0 && !report.contains("0.0ns"), "{report}");
    let _: String = server.ask(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).await;
    let sick = shell.show("doctor").await;
    assert_eq!(status(&sick), 1);
    assert!(text(&sick.stdout).contains("noeviction"), "{sick:?}");
    let json = text(&shell.show("doctor --json").await.stdout);
    assert!(json.lines().all(|line| line.starts_with('{')), "{json}");
    let forgetful = RedisServer::start();
    let sick = Shell::new(forgetful.url()).show("doctor").await;
    assert_eq!(status(&sick), 1);
    assert!(text(&sick.stdout).contains("a restart stops new locks"), "{sick:?}");
}

#[tokio::test]
async fn a_check_without_a_result_is_named_and_is_no_fault() {
    let arguments = ["--rename-command", "INFO", ""].map(str::to_owned).into();
    let server = RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() });
    let shell = Shell::new(server.url());
    let output = shell.show("doctor").await;
    assert!(status(&output) == 0 && text(&output.stdout).contains("??  settings  not checked: eviction"), "{output:?}");
    let report = text(&shell.show("doctor --json").await.stdout);
    let lines = report.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let unchecked: Vec<_> = lines.filter(|line| line["check"] == "settings" && !line["unchecked"].is_null()).collect();
    assert_matches!(&unchecked[..], [one] if one["advice"].is_null() && one["unchecked"] == "a server with the command INFO",
        "{report}");
}

/// The other checks still run.
#[tokio::test]
async fn a_failed_check_comes_with_advice() {
    let server = RedisServer::durable();
    let cases = [("publish", "settings waiters"), ("scan", "list"), ("subscribe", "settings"), ("evalsha", "lock")];
    for (right, checks) in cases {
        let user = ["ACL", "SETUSER", right, "on", ">secret", "~*", "&*", "+@all", &format!("-{right}")];
        let _: String = server.ask(&user).await;
        let shell = Shell::new(server.url().replace("//", &format!("//{right}:secret@")));
        let sick = shell.show("doctor --json").await;
        assert_eq!(status(&sick), 1);
        let report = text(&sick.stdout);
        let lines = report.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        let wrong: Vec<_> = lines.filter(|line| !line["advice"].is_null()).map(|line| line["check"].clone()).collect();
        assert_eq!(wrong, Vec::from_iter(checks.split(' ')), "{report}");
    }
    let _: String = server.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
    let full = text(&Shell::new(server.url()).show("doctor").await.stdout);
    assert!(full.contains("!!  lock      redis: OOM") && full.contains("ok  list"), "{full}");
}

#[tokio::test]
async fn a_server_that_is_down_gets_advice() {
    let report = text(&Shell::new("redis://127.0.0.1:1".to_owned()).show("doctor").await.stdout);
    assert!(report.contains("the address is from TASKLOCK_URL") && report.contains("-> start the server"), "{report}");
}

#[tokio::test]
async fn the_store_is_named() {
    let shell = Shell::of_files();
    let report = text(&shell.show("doctor").await.stdout);
    let folder = shell.folder.file("locks").display().to_string();
    assert!(report.contains(&folder) && report.contains("other machines do not see these locks"), "{report}");
    let server = RedisServer::start();
    let shell = Shell::new(format!("{}?prefix=billing", server.plain_url().replace("//", "//default:secret@")));
    let said = text(&shell.show("who job --verbose").await.stderr);
    let name = format!("using {}, prefix billing, from TASKLOCK_URL", server.plain_url());
    assert!(said.contains(&name), "{said}");
}

#[tokio::test]
async fn who_reads_the_jobs_of_its_keys_concurrently() {
    let server = RedisServer::start();
    // With one key after the other, these round trips would outlast the time limit of `show`.
    let proxy = tasklock_tests::servers::Proxy::delaying(server.port(), std::time::Duration::from_millis(150)).await;
    let keys: Vec<_> = (0..256).map(|number| format!("job:{number}")).collect();
    let shell = Shell::new(format!("redis://127.0.0.1:{}?timeout=30s", proxy.port()));
    let shown = shell.show(&format!("who --json {}", keys.join(" "))).await;
    assert_eq!((status(&shown), text(&shown.stdout).lines().count()), (1, keys.len()), "{shown:?}");
}
