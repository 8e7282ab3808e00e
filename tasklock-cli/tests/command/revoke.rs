//! `break`: which holder it ends, and what it says about that.

use tasklock_tests::servers::RedisServer;
use tokio::process::Child;

use super::{Shell, ended, json, status, text};

/// Returns the holder, and its token as `who` shows it.
async fn holder(shell: &Shell, name: &str, flags: &str) -> (Child, String) {
    let command = shell.start(&format!("run job --name {name}{flags}"), &format!("echo > {name}; exec sleep 1000"));
    shell.written(name).await;
    let table = text(&shell.show("who job -v").await.stdout);
    let row = table.lines().find(|row| row.contains(name)).unwrap();
    (command, row.rsplit(' ').next().unwrap().to_owned())
}

#[tokio::test]
async fn a_token_spares_the_next_holder() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let (first, old) = holder(&shell, "first", "").await;
    assert_eq!(status(&shell.show(&format!("break job --if-token {old}")).await), 0);
    assert_eq!(status(&ended(first).await), 79);

    let (second, new) = holder(&shell, "second", "").await;
    let spared = shell.show(&format!("break job --if-token {old}")).await;
    assert_eq!((status(&spared), text(&spared.stdout).as_str()), (1, "job is free, or has another holder\n"));
    assert!(text(&spared.stderr).contains(&format!("held by second, with token {new}")), "{spared:?}");
    assert_eq!(status(&shell.show("who job").await), 0);

    let broken = shell.show("break job").await;
    assert!(text(&broken.stderr).contains(&format!("held by second, with token {new}")), "{broken:?}");
    assert_eq!(status(&ended(second).await), 79);
}

#[tokio::test]
async fn a_token_ends_one_of_several_readers() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let (_first, _) = holder(&shell, "first", " --shared").await;
    let (second, token) = holder(&shell, "second", " --shared").await;
    let broken = json(&shell, &format!("break job --json --if-token {token}")).await;
    assert!(
        broken["broken"] == true && broken["holders"][0]["owner"] == "second" && broken["holders"][1].is_null(),
        "{broken}"
    );
    assert_eq!(status(&ended(second).await), 79);
    assert_eq!(json(&shell, "who job --json").await["holders"][0]["owner"], "first");
}

#[tokio::test]
async fn a_store_without_lease_ids_refuses_a_token() {
    let shell = Shell::of_files();
    let (_holder, token) = holder(&shell, "first", "").await;
    let refused = shell.show(&format!("break job --if-token {token}")).await;
    assert!(status(&refused) == 64 && text(&refused.stderr).contains("leave out `--if-token`"), "{refused:?}");
    assert_eq!(status(&shell.show("break job").await), 0);
}

/// cron would mail each line.
#[tokio::test]
async fn if_silent_prints_no_message_about_a_healthy_holder() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let _holder = holder(&shell, "first", "").await;
    let spared = shell.show("break job --if-silent 1h").await;
    assert_eq!((status(&spared), text(&spared.stderr).as_str()), (1, ""));
}
