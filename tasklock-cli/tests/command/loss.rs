//! Commands whose lock is lost.

use rustix::process::Signal;
use tasklock_tests::{eventually, processes::signal, servers::RedisServer};

use super::{Shell, gone, status, text};

/// Ignores TERM, as does its child. Both write to `journal`.
const STUBBORN: &str = "trap 'echo term >> term' TERM; (trap '' TERM; while :; do echo old >> journal; sleep 0.01; done) & \
                        echo $! > child; while :; do echo old >> journal; sleep 0.01; done";

/// The server stops for longer than the ttl, and then grants the lock to a waiter.
#[tokio::test]
async fn the_command_ends_before_the_next_one_begins() {
    let server = RedisServer::start();
    let shell = Shell::new(server.plain_url());
    // After a loss, only half of the ttl remains of this grace period.
    let first = shell.start("run job --ttl 4s --grace 1min", STUBBORN);
    let child = shell.written("child").await;
    let second = shell.start("run job", "echo new >> journal");
    eventually("it waits", async || text(&shell.show("who job --json").await.stdout).contains("\"waiters\":1")).await;
    server.pause();
    let ended = first.wait_with_output().await.unwrap();
    assert_eq!(status(&ended), 79, "{ended:?}");
    assert!(text(&ended.stderr).contains("cannot keep \"job\""), "{ended:?}");
    assert_eq!(shell.read("term").trim(), "term", "a warning before the end");
    gone(&child).await;
    assert!(!shell.read("journal").contains("new"));
    server.resume();
    assert!(second.wait_with_output().await.unwrap().status.success());
    assert!(shell.read("journal").ends_with("old\nnew\n"), "the first command continued");
}

#[tokio::test]
async fn a_broken_lock_ends_the_command() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let command =
        shell.start("run job", "trap 'echo cleaned > cleaned; exit' TERM; echo in > in; while :; do sleep 0.01; done");
    let _in = shell.written("in").await;
    let broken = shell.show("break job").await;
    assert_eq!((status(&broken), text(&broken.stdout)), (0, "job is broken\n".to_owned()));
    assert_eq!(status(&command.wait_with_output().await.unwrap()), 79);
    assert_eq!(shell.read("cleaned"), "cleaned\n");
    assert_eq!(status(&shell.show("break job").await), 1);
}

#[tokio::test]
async fn a_job_ends_before_it_runs_again() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script = "echo start >> journal; test -e in && exit 0; \
                  trap 'sleep 0.3; echo cleaned >> journal; exit 1' TERM; echo in > in; while :; do sleep 0.01; done";
    let job = shell.start("once job --every 3650d", script);
    let _in = shell.written("in").await;
    assert_eq!(status(&shell.show("break job").await), 0);
    assert_eq!(status(&job.wait_with_output().await.unwrap()), 0);
    assert_eq!(shell.read("journal"), "start\ncleaned\nstart\n");
}

/// Many programs continue after Ctrl-C, such as an editor or a shell.
#[tokio::test]
async fn an_earlier_interrupt_does_not_hide_the_loss() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script = "trap 'echo int > int' INT; echo in > in; while :; do sleep 0.01; done";
    let command = shell.start("run job", script);
    let _in = shell.written("in").await;
    signal(command.id().unwrap(), Signal::INT);
    let _int = shell.written("int").await;
    assert_eq!(status(&shell.show("break job").await), 0);
    assert_eq!(status(&command.wait_with_output().await.unwrap()), 79);
}

/// A service manager stops `tasklock`, and the lock is lost while the command ends.
#[tokio::test]
async fn a_stopped_leader_does_not_run_its_command_again() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script =
        "trap 'echo term >> term; test $(wc -l < term) = 2 && exit' TERM; echo in >> in; while :; do sleep 0.01; done";
    let leader = shell.start("leader job", script);
    let _in = shell.written("in").await;
    signal(leader.id().unwrap(), Signal::TERM);
    let _term = shell.written("term").await;
    assert_eq!(status(&shell.show("break job").await), 0);
    assert_eq!(status(&leader.wait_with_output().await.unwrap()), 143);
    assert_eq!(shell.read("in"), "in\n");
}

#[tokio::test]
async fn a_command_can_continue_without_its_lock() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let command =
        shell.start("run job --on-lost keep", "echo in > in; while ! test -e go; do sleep 0.01; done; exit 6");
    let _in = shell.written("in").await;
    assert_eq!(status(&shell.show("break job").await), 0);
    assert_eq!(status(&shell.run("run job", "echo next > go").await), 0);
    assert_eq!(status(&command.wait_with_output().await.unwrap()), 6);
}

/// The store first grants the lock for 1 s only.
#[tokio::test]
async fn a_command_that_had_to_wait_keeps_its_lock() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let first = shell.start("run job", "echo in > in; while ! test -e go; do sleep 0.01; done");
    let _in = shell.written("in").await;
    let second = shell.start("run job", "sleep 1.5; echo completed > completed");
    eventually("it waits", async || text(&shell.show("who job --json").await.stdout).contains("\"waiters\":1")).await;
    std::fs::write(shell.folder.file("go"), "").unwrap();
    assert_eq!(status(&first.wait_with_output().await.unwrap()), 0);
    let ended = second.wait_with_output().await.unwrap();
    assert_eq!(status(&ended), 0, "{ended:?}");
    assert_eq!(shell.read("completed"), "completed\n");
}

/// The script ends at once, and its child needs some time. Nobody reads what tasklock says.
#[tokio::test]
async fn children_have_the_grace_period_too() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script =
        "(trap 'sleep 0.3; echo cleaned > cleaned; exit' TERM; echo in > in; while :; do sleep 0.01; done) & wait";
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let command = shell.guarding("run job", script).stderr(full).spawn().unwrap();
    let _in = shell.written("in").await;
    assert_eq!(status(&shell.show("break job").await), 0);
    assert_eq!(status(&command.wait_with_output().await.unwrap()), 79);
    assert_eq!(shell.read("cleaned"), "cleaned\n");
}

/// One has a process group of its own, and the parent of the other has ended.
#[tokio::test]
async fn no_process_escapes() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let script =
        "timeout 1000 sh -c 'echo $$ > one; exec sleep 1000' & (sh -c 'echo $$ > two; exec sleep 1000' &); wait";
    let command = shell.start("run job", script);
    let children = [shell.written("one").await, shell.written("two").await];
    assert_eq!(status(&shell.show("break job").await), 0);
    assert_eq!(status(&command.wait_with_output().await.unwrap()), 79);
    for child in children {
        gone(&child).await;
    }
}
