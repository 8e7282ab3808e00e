//! The names of holders, and commands that start commands.

use tasklock_tests::{eventually, servers::RedisServer};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{Shell, gone, status, text};

const TASKLOCK: &str = env!("CARGO_BIN_EXE_tasklock");
const HOLDS: &str = "echo in >> in; exec sleep 1000";

async fn held(shell: &Shell, times: usize) {
    eventually("the commands run", async || shell.read("in").lines().count() == times).await;
}

#[tokio::test]
async fn a_name_is_shown_without_its_control_characters() {
    let shell = Shell::of_files();
    let _holder = shell.start("run job --name a\x1b[2J\n\u{9b}b", HOLDS);
    held(&shell, 1).await;
    for words in ["ls", "who job", "ls --json", "run job --try true", "once job --every 1d --try true"] {
        let shown = shell.show(words).await;
        let shown = text(&shown.stdout) + &text(&shown.stderr);
        assert!(shown.contains(r"a\u001b[2J\n\u009bb"), "{words}: {shown}");
    }
    for words in ["-v run job", "-v leader job", "-v once job --every 1d"] {
        let mut waiter = shell.start(words, "");
        let mut said = BufReader::new(waiter.stderr.take().unwrap()).lines();
        let waits = r#"tasklock: waiting for "job", which is held by a\u001b[2J\n\u009bb for"#;
        while !said.next_line().await.unwrap().expect("it waits").starts_with(waits) {}
    }
}

#[tokio::test]
async fn different_numbers_of_permits_are_shown() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let _holders =
        ["run job --permits 2 --name a", "run job --permits 3 --name b"].map(|words| shell.start(words, HOLDS));
    held(&shell, 2).await;
    let who = shell.show("who job").await;
    assert!(
        text(&who.stdout).contains("  a --permits 2\n") && text(&who.stdout).contains("  b --permits 3\n"),
        "{who:?}"
    );
    assert!(text(&who.stderr).contains("disagree on --permits, so up to 3 commands run"), "{who:?}");
    let json = text(&shell.show("who job --json").await.stdout);
    let lock: serde_json::Value = serde_json::from_str(&json).unwrap();
    let holders = lock["holders"].as_array().unwrap();
    assert!(holders.iter().any(|holder| holder["owner"] == "a" && holder["permits"] == 2), "{json}");
}

#[tokio::test]
async fn long_keys_and_living_readers_are_shown_on_files() {
    let shell = Shell::of_files();
    let keys = ["A".repeat(38), "锁".repeat(13)];
    let _writers = keys.each_ref().map(|key| shell.start(&format!("run {key}"), HOLDS));
    let _first = shell.start("run doc -s --name first", HOLDS);
    held(&shell, 3).await;
    let listed = text(&shell.show("ls").await.stdout);
    assert!(keys.iter().all(|key| listed.contains(key)), "{listed}");

    let readers = async || {
        let who = text(&shell.show("who doc").await.stdout);
        who.lines().skip(1).map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(status(&shell.run("run doc -s --name ended", "").await), 0);
    assert_eq!(readers().await, ["first"]);
    let mut killed = shell.start("run doc -s --name killed", "echo $$ > pid; exec sleep 1000");
    let command = shell.written("pid").await;
    assert_eq!(readers().await, ["first", "killed"]);
    killed.kill().await.unwrap();
    gone(&command).await;
    assert_eq!(readers().await, ["first"]);
}

#[tokio::test]
async fn readers_and_permits_do_not_wait_for_their_parents() {
    let server = RedisServer::start();
    let redis = Shell::new(server.url());
    let files = Shell::of_files();
    for (shell, outer, inner, expected) in [
        (&files, "", " --shared", 64),
        (&files, " --shared", "", 64),
        (&files, " --shared", " --shared", 0),
        (&redis, "", " --shared", 64),
        (&redis, " --shared", " --shared", 0),
        (&redis, "", " --permits 2", 64),
        (&redis, " --shared", " --permits 2", 64),
        (&redis, " --permits 2", " --shared", 64),
        (&redis, " --permits 1", " --permits 1", 64),
        (&redis, " --permits 2", " --permits 2", 0),
    ] {
        let ended = shell.run(&format!("run k{outer}"), &format!("{TASKLOCK} run k{inner} -- true")).await;
        assert_eq!(status(&ended), expected, "{outer}, {inner}: {ended:?}");
    }
    // The other permit will be free, so the inner command waits for it. Only files always answer within so short a
    // wait.
    let _other = files.start("run k --permits 2", HOLDS);
    held(&files, 1).await;
    let inner = format!("{TASKLOCK} run k --permits 2 --wait 0.05 true");
    assert_eq!(status(&files.run("run k --permits 2", &inner).await), 75);
}

#[tokio::test]
async fn an_inner_command_uses_the_same_store() {
    let server = RedisServer::start();
    let words = format!("--url {}?prefix=billing run a", server.plain_url());
    let script = format!("echo $TASKLOCK_KEY $TASKLOCK_FULL_KEY; {TASKLOCK} run a --try true");
    let ended = Shell::of_files().run(&words, &script).await;
    assert_eq!((status(&ended), text(&ended.stdout)), (75, "a billing:a\n".to_owned()));
}

#[tokio::test]
async fn messages_name_flags() {
    let shell = Shell::of_files();
    for (words, message) in [
        ("run job --ttl 2d", "--ttl 172800s: must be between 50 ms and 24 h, or `--ttl never`"),
        ("run job --wait 31d", "use `--wait forever`"),
        ("schedule job --cron @yearly --ttl 1ms", "`--ttl never`"),
    ] {
        let refused = shell.run(words, "").await;
        assert!(status(&refused) == 64 && text(&refused.stderr).contains(message), "{refused:?}");
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn the_database_accepts_the_full_key_and_the_token() {
    let server = tasklock_tests::servers::postgres::own_server().await;
    let shell = Shell::new(server.url());
    let script = r#"echo "SELECT tasklock.check('$TASKLOCK_FULL_KEY', $TASKLOCK_TOKEN)" > sql; exec sleep 1000"#;
    let _holder = shell.start("run job", script);
    server.admin(&shell.written("sql").await).await;
}
