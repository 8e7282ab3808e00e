//! What an operator does with jobs in an incident: `pause`, `unpause`, `once --tick`, `jobs --runs` and `jobs --check`.

use std::{
    process::Output,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use jiff::Timestamp;
use tasklock::LockError;
use tasklock_tests::{eventually, servers::RedisServer};

use super::{Shell, ended, json, status, text};

/// The flags of a yearly job, whose tick stays the same during a test. Its fields have tabs between them.
const YEARLY: &str = "--cron 0\t3\t29\t2\t* --zone UTC";
const EARLIER_TICK: &str = "2020-02-29T03:00:00Z";

async fn once(shell: &Shell, flags: &str, script: &str) -> Output {
    shell.run(format!("once report {YEARLY} {flags}").trim_end(), script).await
}

/// Returns the exit status, and all output.
async fn said(shell: &Shell, words: &str) -> (i32, String) {
    let output = shell.show(words).await;
    (status(&output), text(&output.stdout) + &text(&output.stderr))
}

#[track_caller]
fn assert_says((status, text): (i32, String), expected: i32, part: &str) {
    assert!(status == expected && text.contains(part), "{status}: {text}");
}

/// The steps of the section "In an incident" of the manual.
#[tokio::test]
async fn a_harmful_job_is_stopped_repaired_and_repeated() {
    let server = RedisServer::start();
    let shell = Shell::new(server.url());
    let harmful = shell.start(&format!("once report {YEARLY} --name web-1 --ttl 6s"), "echo > begun; sleep 600");
    shell.written("begun").await;
    let waiter = shell.start(&format!("once report {YEARLY}"), "echo > taken-over");
    assert_says(said(&shell, "jobs --runs").await, 0, ": running on web-1, begun ");

    assert_says(said(&shell, "pause report --note totals").await, 0, "report is paused, but still runs on web-1");
    assert_says(said(&shell, "pause report --stop --note totals").await, 0, "its run on web-1 is told to stop");
    let (harmful, waiter) = (ended(harmful).await, ended(waiter).await);
    assert_eq!((status(&harmful), status(&waiter), text(&waiter.stderr)), (79, 0, String::new()), "{harmful:?}");
    eventually("the run has failed", async || json(&shell, "jobs --json").await["failing"] == true).await;
    let job = json(&shell, "who report --json").await;
    assert!(job["pause"]["note"] == "totals" && job["runs"][0]["cause"] == "interrupted", "{job}");
    assert_says(said(&shell, "who report").await, 1, " ago by tasklock@");
    let repeat = format!("--tick {}", job["last_failure"]["tick"].as_str().unwrap());
    assert_eq!(status(&once(&shell, &repeat, "echo > taken-over").await), 75);

    assert_says(said(&shell, "unpause report").await, 0, "report runs again from its next tick");
    assert_eq!(text(&once(&shell, &repeat, "echo repaired").await.stdout), "repaired\n");
    assert_says(said(&shell, "jobs --check").await, 0, "OK");
    assert_says(said(&shell, "jobs --runs").await, 0, ": failed (its process ended, or lost the lock) on web-1");
    assert!(!shell.folder.file("taken-over").exists());
}

#[tokio::test]
async fn several_jobs_are_paused_although_one_is_unknown() {
    let shell = Shell::of_files();
    once(&shell, "", "true").await;
    assert_says(
        said(&shell, "pause repotr report").await,
        64,
        "no such job: check the name and the address, or add `--new`",
    );
    assert_says(said(&shell, "forget report --all").await, 64, "the job is paused");
    assert_says(said(&shell, "jobs --check").await, 0, "OK");
    assert_says(said(&shell, "jobs --check --max-pause 0").await, 1, "report was paused ");
    assert_eq!(json(&shell, "jobs --json --max-pause 0").await["pause_forgotten"], true);

    let outcome = json(&shell, "pause later --new --json").await;
    assert!(
        outcome["key"] == "later" && outcome["running"].is_null() && outcome["may_be_ignored"] == false,
        "{outcome}"
    );
    let skipped = shell.run("once later --every 1d", "echo ran").await;
    assert!(status(&skipped) == 0 && skipped.stdout.is_empty() && skipped.stderr.is_empty(), "{skipped:?}");
    assert_eq!(json(&shell, "unpause later --json").await["unpaused"], true);
    assert_eq!(text(&shell.run("once later --every 1d", "echo ran").await.stdout), "ran\n");
    assert_says(said(&shell, "unpause later report").await, 1, "later is not paused\nreport runs again");
}

#[tokio::test]
async fn a_late_start_of_cron_does_not_run_the_tick_of_a_pause() {
    let shell = Shell::of_files();
    shell.show("pause report --new").await;
    // This tick was due within the minute before the pause, which the pause covers.
    let due = Timestamp::now().as_second() - 2;
    shell.show("unpause report").await;
    let flags = format!("--cron {}\t{}\t*\t*\t*\t* --zone UTC", due % 60, due / 60 % 60);
    assert_eq!(text(&shell.run(&format!("once report {flags}"), "echo ran").await.stdout), "");
    let repeat = format!("once report {flags} --tick {}", Timestamp::from_second(due).unwrap());
    assert_eq!(text(&shell.run(&repeat, "echo ran").await.stdout), "ran\n");
}

#[tokio::test]
async fn only_a_past_tick_of_the_job_is_repeated() {
    let shell = Shell::of_files();
    for (moment, problem) in [
        ("2096-02-29T03:00:00Z", "is in the future"),
        ("2020-02-29T03:00:01Z", "is no tick of this job: did you mean 2020-02-29T03:00:00Z?"),
    ] {
        let rejected = once(&shell, &format!("--tick {moment}"), "echo ran").await;
        assert!(status(&rejected) == 64 && text(&rejected.stderr).contains(problem), "{rejected:?}");
    }
    let repeat = format!("--tick {EARLIER_TICK}");
    assert_eq!(text(&once(&shell, &repeat, "echo $TASKLOCK_TICK").await.stdout).trim(), EARLIER_TICK);
    assert!(text(&once(&shell, &repeat, "false").await.stderr).contains("is done already"));

    // The tick of a local day is printed as midnight in UTC, which is ahead of the clock in one zone, or the day before.
    for zone in ["Pacific/Kiritimati", "Pacific/Pago_Pago"] {
        let daily = format!("once daily --every 1d --zone {zone} --try");
        let tick = text(&shell.run(&daily, "echo $TASKLOCK_TICK; false").await.stdout);
        let repeated = shell.run(&format!("{daily} --tick {}", tick.trim()), "echo $TASKLOCK_TICK").await;
        assert_eq!(text(&repeated.stdout), tick, "{repeated:?}");
    }
}

#[tokio::test]
async fn forget_does_not_remove_a_good_tick_in_place_of_the_failed_one() {
    let shell = Shell::of_files();
    once(&shell, &format!("--tick {EARLIER_TICK}"), "true").await;
    let failed = text(&once(&shell, "", "echo $TASKLOCK_TICK; false").await.stdout);
    assert_says(said(&shell, "forget report").await, 64, &format!("add `--tick {}`", failed.trim()));
    assert_says(said(&shell, &format!("forget report --tick {EARLIER_TICK}")).await, 0, "can run again");
}

/// A service has run the job on these days before today. The ticks are stored as a service on those days leaves them, but
/// without the details, which would have today's date.
async fn done_days_ago(shell: &Shell, job: &str, days: &[u64]) {
    let lock = tasklock::connect(&shell.url).await.unwrap();
    let today = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() / 86_400;
    let tick = |days_ago: u64| UNIX_EPOCH + Duration::from_hours(24 * (today - days_ago));
    for days_ago in days {
        _ = lock.once(job, tick(*days_ago)).run(async {}).await.unwrap();
    }
    _ = lock.once(job, tick(0)).run(async {}).await.unwrap();
    lock.job(job).forget(tick(0)).await.unwrap();
}

#[tokio::test]
async fn a_dead_job_without_a_schedule_fails_the_check() {
    let shell = Shell::of_files();
    done_days_ago(&shell, "dead", &[11, 10, 9, 8, 7, 6, 5]).await;
    done_days_ago(&shell, "resting", &[9, 8, 7, 6, 5, 4, 3]).await;
    done_days_ago(&shell, "irregular", &[90, 80, 77, 50, 49, 33, 30]).await;
    assert_says(said(&shell, "jobs --check").await, 1, "FAILED: 1 of 3 jobs: dead was last done 5d ago");
    assert_eq!(json(&shell, "jobs dead --json").await["stale"], true);
    assert_says(said(&shell, "jobs --check --max-age 26h").await, 1, "FAILED: 3 of 3 jobs");
    assert_says(said(&shell, "jobs --check --max-age 40d").await, 0, "OK");
    for command in ["pause dead", "unpause dead"] {
        shell.show(command).await;
        assert_says(said(&shell, "jobs --check").await, 0, "OK");
    }
}

#[tokio::test]
async fn a_check_names_only_the_first_jobs() {
    let shell = Shell::of_files();
    let lock = tasklock::connect(&shell.url).await.unwrap();
    for number in 10..40 {
        let job = lock.once(format!("job-{number}"), UNIX_EPOCH);
        job.run_result(async { Err::<(), _>(LockError::NoLocker) }).await.unwrap_err();
    }
    let (status, line) = said(&shell, "jobs --check").await;
    assert!(!line.contains("job-20") && line.starts_with("FAILED: 30 of 30 jobs: job-10 failed"), "{line}");
    assert_says((status, line), 1, "; and 20 more");
}
