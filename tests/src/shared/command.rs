//! The example `quickstart` and the command `tasklock`, with only the address changed.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tasklock::backend::AsyncLock as _;
use tokio::{process::Child, time::sleep};

use super::suites::Has;
use crate::{
    Scene, Shell,
    processes::signal,
    servers::{Server, built},
    soon, status, text, until_waiting,
};

/// The exit status of a command that finds the lock held.
const HELD: i32 = 75;
/// Appends the fencing token to the file `tokens`, and keeps running.
const HOLD: &str = "echo $TASKLOCK_TOKEN >> tokens; exec sleep 1000";

/// The example prints what it prints with `memory:`.
pub async fn quickstart_shows_all_steps(server: &dyn Server) {
    let scene = Scene::on(server);
    let output = soon("quickstart ends", scene.program(built("examples/quickstart")).output()).await.unwrap();
    let (shown, backend) = (text(&output.stdout), scene.backend().await);
    assert!(output.status.success() && !shown.contains("unexpected"), "{shown}\n{}", text(&output.stderr));
    let (name, fencing) = (backend.capabilities().backend, backend.capabilities().fencing);
    let store = format!("Store of the locks: {name}. Fencing tokens: {fencing:?}.");
    let breaking: &[&str] = match backend.extensions().revoke {
        None => &["Steps 3 and 4 need"],
        Some(_) => &[
            "held by quickstart@",
            "operator has broken the lock for acme",
            "import stops",
            "database accepts the write of task 5",
            "database rejects the late write of the import",
        ],
    };
    for line in [&store, "task 1 is done with acme", "Done. Locks still held: 0."].iter().chain(breaking) {
        assert!(shown.contains(line), "{line:?} is not in\n{shown}");
    }
    drop(backend);
    server.assert_clean().await;
}

/// While one command runs, a second fails with `--try`, and a third waits. `who` and `ls` show the holder.
pub async fn run_excludes_other_commands(server: &dyn Server) {
    let scene = Scene::on(server);
    let first = scene.start("run backup --name first", HOLD);
    scene.lines("tokens", 1).await;
    let refused = scene.run("run backup --try", "echo ran").await;
    assert_eq!((status(&refused), text(&refused.stdout).as_str()), (HELD, ""), "{refused:?}");
    if scene.backend().await.extensions().list.is_some() {
        for words in ["who backup", "ls"] {
            let shown = scene.show(words).await;
            assert!(status(&shown) == 0 && text(&shown.stdout).contains("first"), "{shown:?}");
        }
    }
    let mut third = scene.start("run backup", "echo $TASKLOCK_TOKEN >> tokens; exit 3");
    until_one_waits(&scene, "backup").await;
    terminate(first).await;
    assert_eq!(soon("the third command ends", third.wait()).await.unwrap().code(), Some(3));
    assert_rising(&scene.lines("tokens", 2).await);
}

/// Each `run --try` is a new process, which has never seen the dead holder.
pub async fn run_try_replaces_a_crashed_command(server: &dyn Server) {
    let scene = Scene::on(server);
    let mut crashed = scene.start("run backup --ttl 3", HOLD);
    scene.lines("tokens", 1).await;
    crashed.kill().await.unwrap();
    let replaced = async {
        loop {
            sleep(Duration::from_millis(500)).await;
            let tried = scene.run("run backup --try", "echo $TASKLOCK_TOKEN >> tokens").await;
            if status(&tried) != HELD {
                break tried;
            }
        }
    };
    let tried = soon("`run --try` gets the lock", replaced).await;
    assert_eq!(status(&tried), 0, "{tried:?}");
    assert_rising(&scene.lines("tokens", 2).await);
}

/// Two processes share a job that is due each second.
pub async fn schedule_runs_each_tick_once(server: &dyn Server) {
    let scene = Scene::on(server);
    let processes = [(); 2].map(|()| {
        let mut command = scene.command("schedule report");
        command.args(["--cron", "* * * * * *", "--", "sh", "-c", "echo $TASKLOCK_TICK >> ticks"]).spawn().unwrap()
    });
    let mut ticks = scene.lines("ticks", 4).await;
    for process in processes {
        terminate(process).await;
    }
    ticks.sort();
    assert!(ticks.is_sorted_by(|a, b| a < b), "a tick ran twice: {ticks:?}");
    let jobs = scene.show("jobs").await;
    assert!(text(&jobs.stdout).contains("report"), "{jobs:?}");
}

/// The standby starts its command only after the leader has ended.
pub async fn leader_passes_to_the_standby(server: &dyn Server) {
    let scene = Scene::on(server);
    let leader = scene.start("leader scheduler", HOLD);
    scene.lines("tokens", 1).await;
    let standby = scene.start("leader scheduler", HOLD);
    until_one_waits(&scene, "scheduler").await;
    assert_eq!(scene.lines("tokens", 1).await.len(), 1, "two leaders");
    terminate(leader).await;
    assert_rising(&scene.lines("tokens", 2).await);
    terminate(standby).await;
}

/// Two commands have the two permits, and a third one waits.
pub async fn a_killed_command_frees_its_permit(server: &dyn Server) {
    let scene = Scene::on(server);
    let mut killed = scene.start("run jobs --permits 2 --ttl 4", HOLD);
    scene.lines("tokens", 1).await;
    let other = scene.start("run jobs --permits 2", HOLD);
    scene.lines("tokens", 2).await;
    assert_eq!(status(&scene.run("run jobs --permits 2 --try", "true").await), HELD);
    killed.kill().await.unwrap();
    let third = scene.start("run jobs --permits 2", HOLD);
    assert_rising(&scene.lines("tokens", 3).await);
    terminate(other).await;
    terminate(third).await;
}

/// The other checks measure times, or depend on the settings of the server.
pub async fn doctor_finds_that_locks_work(server: &dyn Server) {
    let scene = Scene::on(server);
    let output = scene.show("doctor --json").await;
    let findings: Vec<Value> = text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let list = scene.backend().await.extensions().list.map(|_| "list");
    for check in ["store", "lock", "race"].into_iter().chain(list) {
        let is_good = |finding: &Value| finding["check"] == check && finding["advice"].is_null();
        assert!(findings.iter().any(is_good), "{check}: {output:?}");
    }
}

/// One cron line fits every store.
pub async fn sweep_leaves_a_held_lock(server: &dyn Server) {
    let scene = Scene::on(server);
    let guard = scene.locker().await.acquire("job").await.unwrap();
    let output = scene.show("sweep --json").await;
    let deleted = serde_json::from_slice::<Value>(&output.stdout).map(|report| report["deleted"].is_u64());
    assert_eq!(deleted.ok(), Some(scene.backend().await.extensions().sweep.is_some()), "{output:?}");
    assert_eq!((status(&output), status(&scene.run("run job --try", "true").await)), (0, 75));
    drop(guard);
}

/// A store either ends exactly the holder with the token, or refuses the flag.
pub async fn break_obeys_a_token_or_refuses_it(server: &dyn Server) {
    let scene = Scene::on(server);
    let lock = scene.locker().await;
    let guard = lock.acquire("job").await.unwrap();
    let has_ids = !["file", "redis-quorum", "rabbitmq", "socket"].contains(&lock.capabilities().backend);
    let token = guard.fencing_token().get();
    let wrong = scene.show(&format!("break job --if-token {}", token + 1)).await;
    assert_eq!(status(&wrong), if has_ids { 1 } else { 64 }, "{wrong:?}");
    guard.extend(Duration::from_secs(30)).await.unwrap();
    let right = scene.show(&format!("break job --if-token {token}")).await;
    assert_eq!(status(&right), if has_ids { 0 } else { 64 }, "{right:?}");
    assert_eq!(guard.extend(Duration::from_secs(30)).await.is_err(), has_ids);
}

/// Connects to a server with TLS, on a machine without CAs.
pub async fn assert_missing_authorities_are_named(url: &str) {
    let shell = Shell::new(url.to_owned());
    let mut command = shell.command("ls");
    command.env("SSL_CERT_FILE", "/dev/null").env("SSL_CERT_DIR", shell.folder.path()).env_remove("AWS_CA_BUNDLE");
    command.envs([("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test"), ("AWS_REGION", "eu-west-1")]);
    let failed = soon("the command ends", command.output()).await.unwrap();
    let said = text(&failed.stderr);
    assert!(said.contains("this machine has no CAs") && said.contains("`ca-certificates`"), "{url}: {said}");
    assert!(status(&failed) == 69 && !said.contains("insecure"), "{url}: {failed:?}");
}

/// Without a queue, the store does not know of the waiter. The test then continues at once.
async fn until_one_waits(scene: &Scene<'_>, key: &str) {
    if Has::of(&scene.backend().await).queue {
        until_waiting(&scene.locker().await, key, 1).await;
    }
}

pub(super) async fn terminate(mut command: Child) {
    signal(command.id().expect("a running command"), Signal::TERM);
    soon("the command ends", command.wait()).await.unwrap();
}

fn assert_rising(lines: &[String]) {
    let tokens: Vec<u64> = lines.iter().map(|line| line.parse().expect("a token")).collect();
    assert!(tokens.is_sorted_by(|a, b| a < b), "the fencing tokens do not rise: {tokens:?}");
}
