//! What an operator does with jobs in an incident: `pause`, `unpause`, `once --tick`, `jobs --runs` and `jobs --check`.

use std::{
    process::Output,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use jiff::{SignedDuration, Timestamp};
use tasklock::{LockError, locks::Once};
use tasklock_tests::{eventually, servers::RedisServer};

use super::{Shell, ended, json, status, text};

/// The flags of a yearly job, whose tick stays the same during a test. Its fields have tabs between them.
const YEARLY: &str = "--cron 0\t3\t29\t2\t* --zone UTC";
const EARLIER_TICK: &str = "2020-02-29T03:00:00Z";
const NINE_HOURS: SignedDuration = SignedDuration::from_hours(9);

async fn once(shell: &Shell, flags: &str, script: &str) -> Output {
    shell.run(format!("once report {YEARLY} {flags}").trim_end(), script).await
}

/// Stores the job's expression, as a service does that starts at this time.
async fn schedule_at(shell: &Shell, start: &str, cron: &str) {
    schedule_in(shell, "UTC", start, cron).await;
}

async fn schedule_in(shell: &Shell, zone: &str, start: &str, cron: &str) {
    let start = SystemTime::try_from(start.parse::<Timestamp>().unwrap()).unwrap();
    let lock = tasklock::connect(&shell.url).await.unwrap();
    let has_schedule = async || lock.job("report").status().await.unwrap().is_some_and(|job| job.schedule.is_some());
    let schedule = lock.schedule("report", cron, zone).unwrap().with_clock(move || start);
    schedule.until(eventually("the store has the schedule", has_schedule)).run(async |_| {}).await.unwrap();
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

/// Returns the ticks that a text names, as an operator would copy them.
fn ticks_in(text: &str) -> Vec<String> {
    let words = text.split_whitespace().map(|word| word.trim_matches([':', ',', '.', '`']));
    words.filter(|word| word.parse::<Timestamp>().is_ok()).map(str::to_owned).collect()
}

fn shell_in(zone: &str, url: String) -> Shell {
    Shell { environment: vec![("TZ", zone.to_owned())], ..Shell::new(url) }
}

/// The steps of the section "In an incident" of the manual: a nightly job fails twice, and stays paused for two more nights.
/// Its crontab line runs in Tokyo, and the operator's shell has UTC.
#[tokio::test]
async fn a_harmful_job_is_stopped_repaired_and_repeated() {
    let server = RedisServer::start();
    let shell = shell_in("Asia/Tokyo", server.url());
    let operator = shell_in("UTC", server.url());
    // The next night is not due yet, but the crontab line runs it, because a start may be a minute early.
    let tonight = Timestamp::now().as_second() + 59;
    let hours_ago = |hours: i64| Timestamp::from_second(tonight - hours * 3600).unwrap();
    let nights = [4, 3, 2, 1].map(|days| hours_ago(24 * days).to_string());
    let cron = format!("{}\t{}\t{}\t*\t*\t*", tonight % 60, tonight / 60 % 60, (tonight / 3600 + 9) % 24);
    schedule_in(&shell, "Asia/Tokyo", &hours_ago(4 * 24 + 1).to_string(), &cron).await;
    let line = format!("once report --cron {cron}");
    let with_tick = |tick: &str| format!("{line} --tick {tick}");

    assert_eq!(status(&shell.run(&with_tick(&nights[0]), "exit 3").await), 3);
    let harmful = shell.start(&(with_tick(&nights[1]) + " --name web-1 --ttl 6s"), "echo > begun; sleep 600");
    shell.written("begun").await;
    let waiter = shell.start(&line, "echo > taken-over");
    assert_says(said(&shell, "jobs --runs").await, 0, ": running on web-1, begun ");

    assert_says(said(&shell, "pause report --note totals").await, 0, "report is paused, but still runs on web-1");
    assert_says(said(&shell, "pause report --stop").await, 0, "its run on web-1 is told to stop");
    let (harmful, waiter) = (ended(harmful).await, ended(waiter).await);
    assert_eq!((status(&harmful), status(&waiter), text(&waiter.stderr)), (79, 0, String::new()), "{harmful:?}");
    eventually("the run has failed", async || json(&shell, "jobs --json").await["running"].is_null()).await;
    let job = json(&shell, "who report --json").await;
    assert!(job["pause"]["note"] == "totals" && job["runs"][1]["cause"] == "interrupted", "{job}");
    assert_says(said(&shell, "who report").await, 1, " ago by tasklock@");
    assert_eq!(status(&shell.run(&with_tick(&nights[1]), "echo > taken-over").await), 75);

    let (_, runs) = said(&shell, "jobs report --runs").await;
    let failed = runs.lines().filter(|line| line.contains(": failed (")).flat_map(ticks_in);
    let (unpaused, answer) = said(&shell, "unpause report").await;
    let (since, skipped) = answer.split_once("skipped 2 ticks").expect(&answer);
    assert!(unpaused == 0 && since.contains("was paused since 20"), "{answer}");
    let copied: Vec<_> = failed.chain(ticks_in(skipped)).collect();
    assert_eq!(copied, nights);

    let pasted = operator.run(&with_tick(&nights[0]), "echo > taken-over").await;
    assert_says((status(&pasted), text(&pasted.stderr)), 64, "is no tick of this job in the zone UTC");
    // The operator accepts a tick of that hint, instead of correcting the zone.
    let in_wrong_zone = with_tick(&hours_ago(4 * 24 - 9).to_string()) + " --zone UTC";
    let repeated = operator.run(&in_wrong_zone, "true").await;
    assert_says((status(&repeated), text(&repeated.stderr)), 0, "in the zone Asia/Tokyo: check --cron and --zone");

    let report = r#"TZ=JST-9 date -d "$TASKLOCK_TICK" +%F"#;
    let date_of = |tick: &str| format!("{}\n", (tick.parse::<Timestamp>().unwrap() + NINE_HOURS).strftime("%F"));
    let service = tasklock::connect(&shell.url).await.unwrap();
    for [for_the_cli, for_rust] in copied.as_chunks().0 {
        let repeated = operator.run(&(with_tick(for_the_cli) + " --zone Asia/Tokyo"), report).await;
        assert_eq!(text(&repeated.stdout), date_of(for_the_cli), "{repeated:?}");
        let tick = SystemTime::try_from(for_rust.parse::<Timestamp>().unwrap()).unwrap();
        assert_eq!(service.once("report", tick).run(async {}).await.unwrap(), Once::Ran(()));
    }
    assert_says(said(&shell, "jobs --check").await, 0, "OK");
    let next_night = shell.run(&line, report).await;
    assert_eq!(
        (status(&next_night), text(&next_night.stdout)),
        (0, date_of(&hours_ago(0).to_string())),
        "{next_night:?}"
    );
    assert_says(said(&shell, "jobs --runs").await, 0, ": failed (its process ended, or lost the lock) on web-1");
    assert!(!shell.folder.file("taken-over").exists() && !operator.folder.file("taken-over").exists());
}

#[tokio::test]
async fn only_a_call_without_a_tick_stores_its_schedule() {
    let shell = Shell::of_files();
    let stored = async || json(&shell, "jobs --json").await["schedule"].clone();
    once(&shell, &format!("--tick {EARLIER_TICK}"), "true").await;
    assert!(stored().await.is_null());

    schedule_at(&shell, "2012-01-01T00:00:00Z", "0 3 29 2 *").await;
    let before = stored().await;
    for flags in
        ["--cron @yearly --zone Asia/Tokyo --tick 2015-12-31T15:00:00Z", "--every 1d --tick 2016-01-01T00:00:00Z"]
    {
        assert_eq!(text(&shell.run(&format!("once report {flags}"), "echo ran").await.stdout), "ran\n");
        assert_eq!(stored().await, before, "{flags}");
    }
    shell.run("once report --cron @yearly --zone Asia/Tokyo", "true").await;
    assert_eq!(stored().await["zone"], "Asia/Tokyo");
}

#[tokio::test]
async fn a_pause_does_not_claim_to_stop_a_plain_lock() {
    let shell = Shell::of_files();
    let _plain = shell.start("run sync --name web-1", "echo > begun; sleep 600");
    shell.written("begun").await;
    for (words, status) in [("pause sync", 64), ("pause sync --new", 0), ("pause sync", 0)] {
        let answer = said(&shell, words).await;
        assert!(!answer.1.contains("--stop"), "that would break the plain lock: {answer:?}");
        assert_says(answer, status, "only `once` and `schedule` can be paused");
    }
    assert_says(said(&shell, "pause --help").await, 0, "Only `once` and `schedule` can be paused");
    assert_says(said(&shell, "pause sync --stop").await, 0, "on web-1 is told to stop");
    assert_says(said(&shell, "unpause sync").await, 0, "its skipped ticks are unknown");
}

/// The pause drops the ticks that have waited for a slow run, however long before it they were due.
#[tokio::test]
async fn unpause_names_all_ticks_after_the_last_run() {
    let shell = Shell::of_files();
    schedule_at(&shell, "2012-01-01T00:00:00Z", "0\t3\t29\t2\t*").await;
    once(&shell, "--tick 2012-02-29T03:00:00Z", "true").await;
    shell.show("pause report").await;
    assert_eq!(json(&shell, "unpause report --json").await["skipped"]["first"], "2016-02-29T03:00:00Z");
    once(&shell, "", "true").await;
    shell.show("pause report").await;
    assert_says(said(&shell, "unpause report").await, 0, "has skipped no tick");
}

#[tokio::test]
async fn unpause_names_no_tick_from_before_the_expression() {
    let shell = Shell::of_files();
    schedule_at(&shell, &Timestamp::now().to_string(), "0 3 29 2 *").await;
    once(&shell, "--tick 2012-02-29T03:00:00Z", "true").await;
    shell.show("pause report").await;
    assert_says(said(&shell, "unpause report").await, 0, "has skipped no tick");
}

#[tokio::test]
async fn unpause_does_not_guess_the_ticks_of_an_expression_that_came_in_the_pause() {
    let shell = Shell::of_files();
    shell.show("pause report --new").await;
    schedule_at(&shell, &Timestamp::now().to_string(), "0 3 29 2 *").await;
    assert_says(said(&shell, "unpause report").await, 0, "its skipped ticks are unknown");
}

/// A paused call stores nothing, so the store does not learn of its expression.
#[tokio::test]
async fn unpause_names_the_expression_whose_ticks_it_has_counted() {
    let shell = Shell::of_files();
    once(&shell, "", "true").await;
    shell.show("pause report").await;
    shell.run("once report --cron @hourly --zone UTC", "true").await;
    assert_says(said(&shell, "unpause report").await, 0, r#"has skipped no tick of "0 3 29 2 *""#);
}

#[tokio::test]
async fn a_tick_that_the_store_no_longer_remembers_is_not_reported_as_repeated() {
    let shell = Shell::of_files();
    let lock = tasklock::connect(&shell.url).await.unwrap();
    for minute in 1..=256 {
        _ = lock.once("report", UNIX_EPOCH + Duration::from_mins(minute)).run(async {}).await.unwrap();
    }
    for flag in ["", " --at-most-once"] {
        let output = shell.run(&format!("once report --every 1min --tick 1970-01-01T00:00:00Z{flag}"), "true").await;
        let error = text(&output.stderr);
        assert!(error.contains("256") && !error.contains("forget"), "{error}");
        assert_says((status(&output), error), 64, "`tasklock run`");
    }
}

#[tokio::test]
async fn omitting_a_limit_of_the_check_is_not_advised() {
    for flag in ["--max-age", "--max-run-time"] {
        assert_says(said(&Shell::of_files(), &format!("jobs --check {flag} 0")).await, 64, "must be greater than 0\n");
    }
}

#[tokio::test]
async fn several_jobs_are_paused_although_one_is_unknown() {
    let shell = Shell::of_files();
    once(&shell, "", "true").await;
    assert_says(said(&shell, "pause repotr report").await, 64, "check the name and the address, or add `--new`");
    assert_says(said(&shell, "forget report --all").await, 64, "the job is paused");
    assert_says(said(&shell, "jobs --check").await, 0, "OK");
    assert_says(said(&shell, "jobs --check --max-pause 0").await, 1, "report was paused ");
    assert_eq!(json(&shell, "jobs --json --max-pause 0").await["pause_forgotten"], true);

    let outcome = json(&shell, "pause later --new --json").await;
    assert!(outcome["key"] == "later" && outcome["running"].is_null(), "{outcome}");
    let skipped = shell.run("once later --every 1d", "echo ran").await;
    assert!(status(&skipped) == 0 && skipped.stdout.is_empty() && skipped.stderr.is_empty(), "{skipped:?}");
    let ended = json(&shell, "unpause later --json").await;
    assert!(ended["unpaused"] == true && ended["since"].is_string() && ended["skipped"].is_null(), "{ended}");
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
    let tick = Timestamp::from_second(due).unwrap();
    let late = shell.run(&format!("once report {flags}"), "echo ran").await;
    assert_eq!(text(&late.stdout), "");
    assert_says((status(&late), text(&late.stderr)), 0, &format!("add `--tick {tick}`"));
    let repeat = format!("once report {flags} --tick {tick}");
    assert_eq!(text(&shell.run(&repeat, "echo ran").await.stdout), "ran\n");
}

#[tokio::test]
async fn only_a_past_tick_of_the_job_is_repeated() {
    let shell = Shell::of_files();
    for (moment, problem) in [
        ("2096-02-29T03:00:00Z", "is in the future"),
        ("2020-02-29T00:00:00Z", "did you mean 2016-02-29T03:00:00Z or 2020-02-29T03:00:00Z?"),
    ] {
        let rejected = once(&shell, &format!("--tick {moment}"), "echo ran").await;
        assert!(status(&rejected) == 64 && text(&rejected.stderr).contains(problem), "{rejected:?}");
    }
    // The next tick is not due.
    let rejected = once(&shell, &format!("--tick {}", Timestamp::now()), "echo ran").await;
    assert!(status(&rejected) == 64 && ticks_in(&text(&rejected.stderr).replace('?', "")).len() == 2, "{rejected:?}");
    let rejected = shell.run("once daily --every 1d --zone UTC --tick 2020-03-10T03:00:00Z", "echo ran").await;
    assert!(text(&rejected.stderr).contains("2020-03-10T00:00:00Z or 2020-03-11T00:00:00Z?"), "{rejected:?}");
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
