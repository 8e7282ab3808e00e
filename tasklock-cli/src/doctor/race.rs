//! Lets several clients race for locks: briefly in each `doctor`, and for longer with `--stress`.

use std::time::Duration;

use tasklock::{
    Locker,
    race::{Race, Report, Verdict},
};
use tokio::{
    select,
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{finding::Finding, report};
use crate::{
    args::Cli,
    exit::Failure,
    store::{connect, shut_down},
};

const CLIENTS: usize = 4;
/// The length of the short race. A slow store gets up to [`MAX_SHORT_RACE`] to answer enough attempts.
const MIN_SHORT_RACE: Duration = Duration::from_millis(1500);
const MAX_SHORT_RACE: Duration = Duration::from_secs(5);
/// How often the state of a race is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the short race, or with `stress` the long one. `first` is one of the clients.
pub(super) async fn check(cli: &Cli, first: &Locker, stress: Option<Duration>) -> Finding {
    let mut others = Vec::new();
    let raced = async {
        // One after the other, because the checks of concurrent connections disturb each other on S3.
        while others.len() + 1 < CLIENTS {
            others.push(connect(cli).await?);
        }
        let clients = others.iter().chain([first]).cloned();
        match stress {
            Some(length) => run_long(Race::start_stress(clients)?, length).await,
            None => Ok(run_short(Race::start(clients)?).await),
        }
    };
    let finding = match raced.await {
        Ok(report) => report::finding(&report, stress.is_some()),
        Err(failure) => report::not_run(&failure.message.unwrap_or_default(), format!("{CLIENTS} clients at once")),
    };
    let leaving: JoinSet<()> = others.into_iter().map(|other| async move { shut_down(&other).await }).collect();
    leaving.join_all().await;
    finding
}

async fn run_short(race: Race) -> Report {
    let needs_time = |report: Report| {
        let has_errors = report.scores.iter().any(|score| score.errors > 0);
        report.verdict() == Verdict::Unchecked && !has_errors && report.length < MAX_SHORT_RACE
    };
    sleep(MIN_SHORT_RACE).await;
    while needs_time(race.report()) {
        sleep(POLL_INTERVAL).await;
    }
    race.finish().await
}

/// Runs the race of `--stress`. A signal ends it early, so that an operator can get the verdict once a failover is
/// done.
async fn run_long(race: Race, length: Duration) -> Result<Report, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let time = humantime::format_duration(length);
    say!("{CLIENTS} clients race for {time}: restart the store or cause a failover now. Ctrl-C ends the race early");
    select! {
        () = show_progress(&race, length) => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(race.finish().await)
}

/// Returns when the race has run for this length.
async fn show_progress(race: &Race, length: Duration) {
    let mut last_line = Instant::now();
    let mut shown_violations = 0;
    loop {
        sleep(POLL_INTERVAL).await;
        let report = race.report();
        for violation in &report.violations[shown_violations..] {
            say!("violation: {}", violation.description);
        }
        shown_violations = report.violations.len();
        if report.length >= length {
            return;
        }
        if last_line.elapsed() >= PROGRESS_INTERVAL {
            last_line = Instant::now();
            say!("{}", report::progress(&report));
        }
    }
}
