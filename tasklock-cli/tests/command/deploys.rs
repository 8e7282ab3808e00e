//! Jobs during a deploy, containers, and the units for systemd in the manual.

use std::{fs, os::unix::fs::PermissionsExt as _};

use rustix::process::{Signal, geteuid};
use tasklock_tests::{
    eventually,
    processes::signal,
    servers::{RedisServer, program},
};
use tokio::{process::Child, time::sleep};

use super::{MOMENT, Shell, children, ended, json, status, text, until_said};

const JOBS: [&str; 2] = ["once job --every 1w", "schedule job --cron @yearly --catch-up"];
const UNTIL_GO: &str = "echo in >> in; while ! test -e go; do sleep 0.01; done";

/// Sends TERM to a job that runs [`UNTIL_GO`], and lets it finish later. Returns the exit status.
async fn drained(shell: &Shell, mut command: Child, id: u32) -> i32 {
    shell.written("in").await;
    signal(id, Signal::TERM);
    until_said(&mut command, "letting the command continue").await;
    sleep(MOMENT).await;
    fs::write(shell.folder.file("go"), "").unwrap();
    let code = status(&ended(command).await);
    let job = json(shell, "jobs --json").await;
    assert!(job["last_run"]["failed"] == false && job["last_failure"].is_null(), "{job}");
    code
}

#[tokio::test]
async fn a_job_finishes_while_it_drains() {
    for (job, code) in JOBS.into_iter().zip([0, 143]) {
        let shell = Shell::of_files();
        let command = shell.start(&format!("{job} --at-most-once --drain 1h"), UNTIL_GO);
        let id = command.id().unwrap();
        assert_eq!(drained(&shell, command, id).await, code);
    }
}

#[tokio::test]
async fn an_outer_tasklock_leaves_the_signal_to_the_inner_one() {
    let shell = Shell::of_files();
    let command =
        shell.start(&format!("run outer -- {} {} --drain 1h", env!("CARGO_BIN_EXE_tasklock"), JOBS[0]), UNTIL_GO);
    let id = command.id().unwrap();
    assert_eq!(drained(&shell, command, id).await, 0);
}

#[tokio::test]
async fn a_job_that_a_deploy_has_ended_has_failed() {
    let ways = [("", 1), (" --at-most-once", 1), (" --drain 0.1 --retries 3", 1), (" --drain 1h", 2)];
    for (job, (flags, signals)) in JOBS.into_iter().flat_map(|job| ways.map(|way| (job, way))) {
        let shell = Shell::of_files();
        let mut command = shell.start(&format!("{job}{flags}"), UNTIL_GO);
        shell.written("in").await;
        signal(command.id().unwrap(), Signal::TERM);
        if signals == 2 {
            until_said(&mut command, "a second signal").await;
            signal(command.id().unwrap(), Signal::TERM);
        }
        assert_eq!((status(&ended(command).await), shell.read("in").as_str()), (143, "in\n"), "{job}{flags}");
        let shown = json(&shell, "jobs --json").await;
        assert!(shown["failing"] == true && shown["last_failure"]["exit_status"] == 143, "{job}{flags}: {shown}");
    }
}

#[tokio::test]
async fn a_job_that_exits_with_0_after_a_stop_signal_is_resumed() {
    for (job, stop) in JOBS.into_iter().flat_map(|job| [Signal::TERM, Signal::INT, Signal::QUIT].map(|it| (job, it))) {
        let shell = Shell::of_files();
        let command = shell.start(job, &format!("trap 'exit 0' TERM INT QUIT; {UNTIL_GO}"));
        shell.written("in").await;
        signal(command.id().unwrap(), stop);
        let code = 128 + stop.as_raw();
        assert_eq!(status(&ended(command).await), code, "{job}");
        let shown = json(&shell, "jobs --json").await;
        assert!(shown["last_run"].is_null() && shown["last_failure"]["exit_status"] == code, "{job}: {shown}");
        if job.starts_with("schedule") {
            let _successor = shell.start("schedule job --cron @yearly", "echo in >> in");
            shell.lines("in", 2).await;
        }
    }
}

#[tokio::test]
async fn a_store_that_does_not_answer_delays_the_exit_only_briefly() {
    let server = RedisServer::start();
    let shell = Shell::new(server.plain_url());
    let mut command = shell.start(&format!("{} --ttl 1h --drain 1h", JOBS[1]), UNTIL_GO);
    shell.written("in").await;
    signal(command.id().unwrap(), Signal::TERM);
    until_said(&mut command, "letting the command continue").await;
    server.pause();
    fs::write(shell.folder.file("go"), "").unwrap();
    let ended = ended(command).await;
    assert!(status(&ended) == 143 && text(&ended.stderr).contains("a tick may be repeated"), "{ended:?}");
}

/// Starts `tasklock` as the first process of a namespace. Returns `unshare`, and the ID of that process.
async fn in_container(shell: &Shell, words: &str, script: &str) -> (Child, u32) {
    let command = shell.guarding(words, script);
    let mut unshare = shell.program("unshare");
    unshare.args((!geteuid().is_root()).then_some("--map-root-user"));
    unshare.args(["--pid", "--fork", "--mount-proc", "--kill-child", "env"]).args(command.as_std().get_args());
    let unshare = unshare.stderr(std::process::Stdio::piped()).spawn().unwrap();
    let first = || children(unshare.id().unwrap()).pop();
    eventually("`unshare` may make a namespace", async || first().is_some()).await;
    let id = first().unwrap().0.parse().unwrap();
    (unshare, id)
}

#[tokio::test]
async fn the_first_process_ends_while_its_store_is_down() {
    let shell = Shell::new("redis://127.0.0.1:1".to_owned());
    let (mut unshare, first) = in_container(&shell, "leader job", "").await;
    until_said(&mut unshare, "cannot be reached").await;
    signal(first, Signal::TERM);
    assert_eq!(status(&ended(unshare).await), 143);
}

#[tokio::test]
async fn the_first_process_reaps_orphans_and_drains() {
    let shell = Shell::of_files();
    // A zombie still receives signals.
    let reaped = "orphan=$(sleep 0.1 > /dev/null & echo $!); while kill -0 $orphan 2> /dev/null; do sleep 0.01; done";
    let (unshare, first) =
        in_container(&shell, &format!("{} --drain 1h", JOBS[0]), &format!("{reaped}; {UNTIL_GO}")).await;
    assert_eq!(drained(&shell, unshare, first).await, 0);
}

/// Checks a unit with systemd's own parser. Returns its text, with the path of this build.
fn verified(shell: &Shell, unit: &str) -> String {
    let unit = unit.replace("/usr/bin/tasklock", env!("CARGO_BIN_EXE_tasklock"));
    let file = shell.folder.file("ours.service");
    fs::write(&file, &unit).unwrap();
    // Without `--user`, this program writes to `/run`, which needs root unless systemd is running.
    let mut verify = program("systemd-analyze");
    verify.args(["--user", "verify", "--recursive-errors=no"]).env("XDG_RUNTIME_DIR", shell.folder.path());
    let verified = verify.arg(&file).output().unwrap();
    assert!(verified.status.success() && !text(&verified.stderr).contains("ours.service"), "{verified:?}");
    assert!(unit.contains("\nUser="), "a unit without a user has no HOME");
    unit
}

/// systemd would take the `STOPPING=1` at the end of one term for the end of the whole unit.
#[test]
fn the_unit_of_a_leader_is_valid_and_ignores_notifications() {
    let page = include_str!("../../../docs/reference/cli.md");
    let unit = page.split("```").find(|block| block.starts_with("ini") && block.contains("tasklock leader")).unwrap();
    let unit = verified(&Shell::of_files(), unit.strip_prefix("ini").unwrap());
    assert!(unit.contains("\nType=exec\n") && !unit.contains("NotifyAccess"), "{unit}");
}

#[tokio::test]
async fn the_unit_for_systemd_is_valid_and_drains() {
    let shell = Shell::of_files();
    let report = shell.folder.file("report.sh");
    fs::write(&report, format!("#!/bin/sh\n{UNTIL_GO}\n")).unwrap();
    fs::set_permissions(&report, fs::Permissions::from_mode(0o755)).unwrap();
    let unit = include_str!("../../../docs/deploy/report.service");
    let unit = verified(&shell, &unit.replace("/usr/local/bin/report.sh", report.to_str().unwrap()));
    assert!(unit.contains("\nOOMPolicy=continue\n"), "a job that runs out of memory would restart the unit");

    let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let mut service = shell.program("sh");
    let service = service.args(["-c", &format!("exec {line}")]).stderr(std::process::Stdio::piped()).spawn().unwrap();
    let id = service.id().unwrap();
    let code = drained(&shell, service, id).await;
    assert!(unit.contains(&format!("SuccessExitStatus={code}\n")));
}
