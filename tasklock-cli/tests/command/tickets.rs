//! `acquire`, `renew`, `release` and `run --ticket`. The tests of the stores let a ticket pass through these steps on
//! each store.

use std::process::Output;

use rustix::process::Signal;
use tasklock::redis::Value;
use tasklock_tests::{
    Scene,
    processes::signal,
    servers::{Proxy, RedisServer},
    soon, until_waiting,
};

use super::{Shell, ended, status, text, until_said};

/// Returns the arguments that name the parked lock.
async fn park(shell: &Shell, flags: &str) -> String {
    let acquired = shell.show(&format!("acquire deploy {flags}")).await;
    assert_eq!(
        (status(&acquired), text(&acquired.stderr), text(&acquired.stdout).lines().count()),
        (0, String::new(), 1)
    );
    format!("deploy --ticket {}", text(&acquired.stdout).trim_end())
}

fn says(output: &Output, expected: i32, words: &str) -> bool {
    status(output) == expected && text(&output.stderr).contains(words)
}

#[tokio::test]
async fn a_ticket_in_use_gives_75_unless_the_step_waits() {
    let server = RedisServer::start();
    let scene = Scene::on(&server).at(format!("{}&wait=1h", server.url()));
    let ticket = park(&scene, "--ttl 1h").await;
    let first = scene.start(&format!("run {ticket}"), "echo $TASKLOCK_TOKEN >> tokens; exec sleep 1000");
    scene.lines("tokens", 1).await;
    for words in [format!("run {ticket} true"), format!("renew {ticket}"), format!("release {ticket}")] {
        let refused = scene.show(&words).await;
        assert!(says(&refused, 75, &format!("the ticket is in use by process {}", first.id().unwrap())), "{refused:?}");
    }
    let second = scene.start(&format!("run {ticket} --wait 1h"), "echo $TASKLOCK_TOKEN >> tokens");
    // A cancelled step parks the lock again.
    signal(first.id().unwrap(), Signal::TERM);
    assert_eq!((status(&ended(second).await), ended(first).await.status.code()), (0, Some(143)));
    assert!(scene.lines("tokens", 2).await.is_sorted_by(|a, b| a < b));
}

#[tokio::test]
async fn a_freeze_is_shown_and_can_be_broken() {
    let server = RedisServer::start();
    let scene = Scene::on(&server);
    let ticket = park(&scene, "--ttl never --name incident-12").await;
    for words in ["who deploy", "ls"] {
        let table = text(&scene.show(words).await.stdout);
        let row: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(row[2..], ["never", "0", "parked:", "incident-12"], "{table}");
    }
    let refused = scene.show("acquire deploy --ttl 1h --try").await;
    assert!(
        says(&refused, 75, "held by incident-12 (parked), without expiry") && refused.stdout.is_empty(),
        "{refused:?}"
    );

    let waiter = scene.command("acquire deploy --ttl 1h").spawn().unwrap();
    until_waiting(&scene.locker().await, "deploy", 1).await;
    assert_eq!((status(&scene.show("break deploy").await), status(&ended(waiter).await)), (0, 0));
    assert!(says(&scene.show(&format!("renew {ticket}")).await, 79, "has ended"));
    assert!(says(&scene.show(&format!("release {ticket}")).await, 0, "had already ended"));
    assert_eq!(status(&scene.show("who deploy").await), 0, "the ended ticket has released the next one");
}

#[tokio::test]
async fn a_command_that_succeeds_without_its_lock_is_no_success() {
    let server = RedisServer::start();
    let scene = Scene::on(&server);
    let ticket = park(&scene, "--ttl 1h").await;
    let ran = scene.run(&format!("run {ticket} --on-lost keep"), &format!("{} break deploy", super::TASKLOCK)).await;
    assert!(says(&ran, 79, "is not parked again"), "{ran:?}");
}

/// The command is ended one grace period before the deadline, so the store still has the lease.
#[tokio::test]
async fn a_lock_that_outlasts_its_command_gives_no_79() {
    let server = RedisServer::start();
    let scene = Scene::on(&server);
    let ticket = park(&scene, "--ttl never").await;
    let script = "trap 'echo > ended; exit' TERM; echo > started; sleep 1000 & wait";
    let step = scene.start(&format!("run {ticket} --ttl 6 --grace 3"), script);
    scene.written("started").await;
    let _: Value = server.ask(&["CLIENT", "PAUSE", "60000", "WRITE"]).await;
    scene.written("ended").await;
    let _: Value = server.ask(&["CLIENT", "UNPAUSE"]).await;
    let ran = ended(step).await;
    let expected = if status(&scene.show(&format!("renew {ticket}")).await) == 0 { 69 } else { 79 };
    assert!(says(&ran, expected, "parked again"), "{ran:?}");
}

#[tokio::test]
async fn a_ticket_that_nobody_reads_is_not_parked() {
    let server = RedisServer::start();
    let scene = Scene::on(&server);
    let (_, unread) = std::io::pipe().unwrap();
    let failed = ended(scene.command("acquire deploy --ttl never").stdout(unread).spawn().unwrap()).await;
    assert!(says(&failed, 1, "cannot print the ticket"), "{failed:?}");
    assert_eq!(status(&scene.show("who deploy").await), 1);
}

#[tokio::test]
async fn mistakes_get_advice() {
    let server = RedisServer::start();
    let scene = Scene::on(&server);
    for (words, advice) in [
        ("acquire deploy", "--ttl <TIME>"),
        ("acquire deploy --ttl 2d", "24 h, or `--ttl never`"),
        ("release deploy --ticket=", "the ticket is empty"),
        ("run deploy --retries 3 true", "`run` has no such flag"),
        ("--retries 3 once deploy true", "must come after that subcommand"),
        (&format!("--url {}&ttl=25h run deploy true", server.url()), "`ttl=25h` in the address"),
        ("renew deploy --ticket SECRET", "invalid 6-byte ticket"),
        ("run deploy --ticket x --shared true", "cannot be used with"),
        ("lock deploy", "`tasklock acquire KEY --ttl 1h`"),
        ("unlock deploy", "`tasklock release KEY --ticket TICKET`"),
    ] {
        let failed = scene.show(words).await;
        assert!(says(&failed, 64, advice) && !text(&failed.stderr).contains("SECRET"), "{words}: {failed:?}");
    }
    let failed = ended(scene.command("acquire deploy --ttl 1h").env_remove("TASKLOCK_URL").spawn().unwrap()).await;
    assert!(says(&failed, 64, "no store is configured"), "{failed:?}");
}

#[tokio::test]
async fn only_the_flag_lets_release_and_renew_wait() {
    let server = RedisServer::start();
    let scene = Scene::on(&server);
    let ticket = park(&scene, "--ttl 1h").await;
    let nested = scene.run(&format!("run {ticket}"), &format!("{} release {ticket} --wait 1h", super::TASKLOCK)).await;
    assert!(says(&nested, 64, "would never be free"), "{nested:?}");
    let nested = scene.run(&format!("run {ticket}"), &format!("{} release {ticket}", super::TASKLOCK)).await;
    assert!(says(&nested, 75, "after `run --ticket` has ended"), "{nested:?}");

    let step = scene.start(&format!("run {ticket}"), "echo > started; exec sleep 1000");
    scene.written("started").await;
    let renewal = scene.command(&format!("renew {ticket} --wait 1h")).spawn().unwrap();
    for words in [format!("release {ticket}"), format!("release {ticket} --wait 0.2")] {
        let refused = ended(scene.command(&words).env("DEFAULT_TIMEOUT_SEC", "3600").spawn().unwrap()).await;
        assert!(says(&refused, 75, "may park the lock again") && says(&refused, 75, "--wait"), "{refused:?}");
    }
    signal(step.id().unwrap(), Signal::TERM);
    assert_eq!(status(&ended(renewal).await), 0);
}

/// The signal may also have ended the shell that has read the ticket.
#[tokio::test]
async fn an_acquire_that_is_cancelled_while_it_parks_leaves_no_lock() {
    let server = RedisServer::start();
    let (proxy, mut stopped) = Proxy::stopping_at(server.port(), b"ticket:parked:").await;
    let scene = Scene::on(&server).at(format!("redis://127.0.0.1:{}?timeout=30s", proxy.port()));
    let mut acquire = scene.command("acquire deploy --ttl never -v").spawn().unwrap();
    let parking = soon("the command parks", stopped.recv()).await;
    signal(acquire.id().unwrap(), Signal::TERM);
    until_said(&mut acquire, "releasing the ticket").await;
    drop((stopped, parking));
    assert_eq!(status(&ended(acquire).await), 143);
    assert_eq!(status(&scene.show("who deploy").await), 1);
}

#[cfg(feature = "stress")]
mod long {
    use std::{fs, time::Duration};

    use tokio::{process::Child, time::sleep};

    use super::*;

    /// Returns the step once it has tried in vain to park the lock.
    async fn step_that_ends_in_an_outage(server: &RedisServer, shell: &Shell, ticket: &str) -> Child {
        let script = "echo > started; until test -e go; do sleep 0.01; done";
        let mut step = shell.start(&format!("run {ticket} --ttl 10min"), script);
        shell.written("started").await;
        server.stop();
        fs::write(shell.folder.file("go"), "").unwrap();
        until_said(&mut step, "is not parked yet").await;
        step
    }

    #[tokio::test]
    async fn a_step_tries_to_park_for_the_rest_of_its_lease() {
        let server = RedisServer::durable();
        let scene = Scene::on(&server);
        let ticket = park(&scene, "--ttl never").await;
        let step = step_that_ends_in_an_outage(&server, &scene, &ticket).await;
        // Beyond the locker's patience and its shutdown.
        sleep(Duration::from_secs(6)).await;
        server.restart();
        assert_eq!(status(&ended(step).await), 0);
        assert_eq!(status(&scene.show(&format!("renew {ticket}")).await), 0);
    }

    #[tokio::test]
    async fn a_signal_ends_the_attempts_to_park() {
        let server = RedisServer::start();
        let scene = Scene::on(&server);
        let ticket = park(&scene, "--ttl never").await;
        let step = step_that_ends_in_an_outage(&server, &scene, &ticket).await;
        signal(step.id().unwrap(), Signal::TERM);
        assert_eq!(status(&ended(step).await), 143);
    }
}
