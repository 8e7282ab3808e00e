//! The recipes for other schedulers, each run by two processes at a time.

#[path = "../../jobs/tests/recipes/instances.rs"]
mod instances;

use self::instances::one_of_two_runs_the_job;

#[test]
fn scheduler() {
    one_of_two_runs_the_job("scheduler");
}

#[test]
fn apalis() {
    one_of_two_runs_the_job("apalis");
}
