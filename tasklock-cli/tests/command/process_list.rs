//! What other users can read in the process list.

use std::fs;

use tasklock_tests::{
    processes::Stray,
    secrets::has_mark,
    servers::{RedisServer, RedisSettings},
};

use super::{Shell, TASKLOCK, children, soon, status, text};

const WAIT: &str = "echo $$ > in; exec sleep 1000";

/// Returns the server, and its host and port.
fn server_with_password() -> (RedisServer, String) {
    let arguments = ["--requirepass", "hunter2"].map(str::to_owned).to_vec();
    let server = RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() });
    let host = format!("127.0.0.1:{}", server.port());
    (server, host)
}

/// Returns the command lines of a process and its descendants.
fn command_lines(id: u32) -> String {
    let own = text(&fs::read(format!("/proc/{id}/cmdline")).unwrap()).replace('\0', " ");
    children(id).iter().fold(own + "\n", |lines, (child, _)| lines + &command_lines(child.parse().unwrap()))
}

#[tokio::test]
async fn no_process_shows_the_password_of_the_flag() {
    let (_server, host) = server_with_password();
    let url = format!("redis://:hunter2@{host}?quarantine=0");
    for words in [
        format!("--url {url} run a"),
        format!("run b --url={url}"),
        format!("--url {url}&db=1 leader c --url {url}"),
        format!("--url redis://hunter2@{host}?quarantine=0 run d"),
        format!("--url redis://{host}?quarantine=0&p%61ssword=hunter2 run e"),
        format!("run outer -- {TASKLOCK} --url {url} run f"),
    ] {
        let shell = Shell::of_files();
        let command = shell.start(&words, WAIT);
        shell.written("in").await;
        let id = command.id().unwrap();
        let lines = command_lines(id);
        assert!(lines.contains("--url") && !has_mark(&lines), "{words}: {lines}");
        assert_eq!(fs::read_to_string(format!("/proc/{id}/comm")).unwrap(), "tasklock\n", "`pkill` needs this name");
    }
}

#[tokio::test]
async fn the_first_process_of_a_container_shows_no_password() {
    let ((_server, host), shell) = (server_with_password(), Shell::of_files());
    let mut unshare = shell.program("unshare");
    unshare.args(["--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child", TASKLOCK]);
    unshare.arg(format!("--url=redis://:hunter2@{host}?quarantine=0"));
    unshare.args(["run", "job", "-c", "cat /proc/[0-9]*/cmdline"]);
    let ended = soon("the command ends", unshare.output()).await.unwrap();
    let lines = text(&ended.stdout);
    assert!(lines.matches("--url").count() == 2 && !has_mark(&lines), "{ended:?}");
}

#[tokio::test]
async fn the_keeper_of_a_daemon_shows_no_password() {
    let ((_server, host), shell) = (server_with_password(), Shell::of_files());
    // The status of `setsid` ends `spare`, and the keeper adopts the daemon.
    let words = format!("spare setsid --fork {TASKLOCK} --url redis://:hunter2@{host}?quarantine=0 run job");
    assert!(shell.start(&words, WAIT).wait().await.unwrap().success());
    let child = Stray(shell.written("in").await.parse().unwrap());
    let parent = |id: u32| {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(1).unwrap().parse().unwrap()
    };
    let lines = command_lines(parent(parent(parent(child.0))));
    assert!(lines.starts_with("lock-spared") && !has_mark(&lines), "{lines}");
}

#[tokio::test]
async fn no_process_shows_a_ticket() {
    let ((_server, host), mut shell) = (server_with_password(), Shell::of_files());
    shell.url = format!("redis://:hunter2@{host}?quarantine=0");
    let ticket = text(&shell.show("acquire job --ttl 1h").await.stdout);
    let command = shell.start(&format!("run job --ticket {}", ticket.trim()), WAIT);
    shell.written("in").await;
    let lines = command_lines(command.id().unwrap());
    assert!(!lines.contains(ticket.trim()), "{lines}");
}

#[tokio::test]
async fn an_address_without_a_secret_stays_visible() {
    let shell = Shell::of_files();
    let url = format!("{}?prefix=staging", shell.url);
    let command = shell.start(&format!("--url {url} run job"), WAIT);
    shell.written("in").await;
    assert!(command_lines(command.id().unwrap()).contains(&url));
}

#[tokio::test]
async fn hiding_changes_neither_the_messages_nor_the_child_process() {
    let ((_server, host), shell) = (server_with_password(), Shell::of_files());
    let url = format!("redis://:hunter2@{host}?quarantine=0");
    let mut command = shell.guarding(&format!("-v --url {url} run job"), "echo \"$@\"; env | grep hunter2");
    command.args(["sh", "--url", "https://me:pw@host", "--ticket=12", "--url", "***"]);
    let ended = soon("the command ends", command.output()).await.unwrap();
    assert_eq!(text(&ended.stdout), format!("--url https://me:pw@host --ticket=12 --url ***\nTASKLOCK_URL={url}\n"));
    assert!(status(&ended) == 0 && text(&ended.stderr).contains("from --url"), "{ended:?}");
}
