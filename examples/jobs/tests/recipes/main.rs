//! The recipes, each run by two processes at a time.

mod instances;

use self::instances::{Locks, one_of_two_runs_the_job, text};

#[cfg(feature = "cron")]
#[test]
fn schedule() {
    one_of_two_runs_the_job("schedule");
}

#[test]
fn interval() {
    one_of_two_runs_the_job("interval");
}

#[test]
fn cronjob() {
    let locks = Locks::new("cronjob");
    let pod = |job: &str| {
        let mut pod = locks.example("cronjob");
        pod.env("JOB_NAME", job);
        pod
    };
    let failed = pod("report-29967060").env("ORDERS", "none").output().expect("the example starts");
    assert!(!failed.status.success(), "{failed:?}");
    let said = ["report-29967060", "report-29967060", "report-29967061"]
        .map(|job| text(pod(job).output().expect("the example starts")));
    assert_eq!(said, ["reported 12 orders\n", "done already\n", "reported 12 orders\n"]);
}
