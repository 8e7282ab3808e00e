//! Two instances share a job, by `once` or on a schedule.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tasklock::{LockError, OnLost, backend::Applied, locks::Once};
use tokio::{join, time::sleep};

use super::{Process, Store, Verdict, rule, sweep};

const SECOND: Duration = Duration::from_secs(1);
/// The instances. Only the first one has faults.
const FAULTY: usize = 0;
const HEALTHY: usize = 1;

fn minute(number: u32) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_735_689_600) + 60 * number * SECOND
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Begun,
    Finished,
    ReportedRan,
    ReportedDone,
    /// The last word of an instance is an error, which says whether something may have happened.
    ReportedError(Applied),
}

/// Which instance has done what for which tick.
#[derive(Clone, Default)]
struct Journal(Arc<Mutex<Vec<(SystemTime, usize, Event)>>>);

#[derive(Clone, Copy)]
struct Options {
    at_most_once: bool,
    on_lost: OnLost,
}

const DEFAULT: Options = Options { at_most_once: false, on_lost: OnLost::Cancel };
const AT_MOST_ONCE: Options = Options { at_most_once: true, ..DEFAULT };

impl Journal {
    fn note(&self, tick: SystemTime, instance: usize, event: Event) {
        self.0.lock().unwrap().push((tick, instance, event));
    }

    async fn job(&self, tick: SystemTime, instance: usize) {
        self.note(tick, instance, Event::Begun);
        sleep(2 * SECOND).await;
        self.note(tick, instance, Event::Finished);
    }

    /// Repeats the call after an outage, as the command does.
    async fn once(&self, process: &Process, instance: usize, options: Options) {
        let tick = minute(1);
        let job = process.lock.once("job", tick).on_lost(options.on_lost);
        let job = if options.at_most_once { job.at_most_once() } else { job };
        let event = loop {
            match job.run(self.job(tick, instance)).await {
                Ok(Once::Ran(())) => break Event::ReportedRan,
                Ok(Once::Done) => break Event::ReportedDone,
                Ok(Once::RunningAt(_) | Once::Paused) => unreachable!("the wait has no limit, and the job no pause"),
                Err(error) if error.is_retryable() => sleep(5 * SECOND).await,
                Err(LockError::Backend(error)) => break Event::ReportedError(error.applied()),
                Err(error) => panic!("{error}"),
            }
        };
        self.note(tick, instance, event);
    }

    async fn check(&self, tick: SystemTime, options: Options, faulty: &Process, store: &Store) -> Verdict {
        let events: Vec<_> = self.0.lock().unwrap().iter().filter(|it| it.0 == tick).map(|it| (it.1, it.2)).collect();
        let rule = |holds, text| rule(holds, &format!("{text}: {events:?}"));
        let has = |instance, event| events.contains(&(instance, event));
        let count = |event| events.iter().filter(|it| it.1 == event).count();
        let (has_died, is_in_doubt) = (faulty.network.has_died(), has(FAULTY, Event::ReportedError(Applied::Unknown)));

        let is_excused = options.at_most_once && (has_died || is_in_doubt);
        rule(count(Event::Begun) > 0 || is_excused, "the tick is reported as done, but the job has not begun")?;
        if options.at_most_once {
            rule(count(Event::Begun) <= 1, "the job begins twice")?;
        } else {
            rule(count(Event::Finished) > 0, "the tick is reported as done, but the job has not finished")?;
            let finished = events.iter().position(|it| it.1 == Event::Finished).unwrap_or_default();
            let may_repeat = events[finished].0 == FAULTY && (has_died || faulty.events.count("lost job") > 0);
            rule(may_repeat || events[finished..].iter().all(|it| it.1 != Event::Begun), "a finished job is repeated")?;
        }
        for instance in [FAULTY, HEALTHY] {
            let (has_finished, says_so) = (has(instance, Event::Finished), has(instance, Event::ReportedRan));
            rule(has_finished || !says_so, "a run is reported that has not happened")?;
            let is_dead = instance == FAULTY && has_died;
            rule(!has_finished || says_so || is_dead, "a finished run is not reported")?;
        }
        rule(has(HEALTHY, Event::ReportedRan) || has(HEALTHY, Event::ReportedDone), "the healthy instance fails")?;
        let again = store.healthy().lock.once("job", tick).run(async {}).await;
        rule(matches!(again, Ok(Once::Done)), "the tick is not recorded")
    }
}

/// The healthy instance starts while the faulty one runs the job, before it, or long after it.
const STARTS: [[u32; 2]; 3] = [[0, 1], [1, 0], [0, 300]];

fn sweep_once(options: Options, starts: &[[u32; 2]]) {
    for starts in starts {
        sweep(async |store, faulty| {
            let (journal, healthy) = (Journal::default(), store.healthy());
            let call = async |process: &Process, instance: usize| {
                sleep(starts[instance] * SECOND).await;
                process.network.live(journal.once(process, instance, options)).await
            };
            join!(call(&faulty, FAULTY), call(&healthy, HEALTHY));
            journal.check(minute(1), options, &faulty, store).await
        });
    }
}

#[test]
fn once() {
    sweep_once(DEFAULT, &STARTS);
}

#[test]
fn once_at_most_once() {
    sweep_once(AT_MOST_ONCE, &STARTS);
}

/// The command has this option: a loss does not cancel the future.
#[test]
fn once_at_most_once_without_cancellation() {
    sweep_once(Options { on_lost: OnLost::Finish, ..AT_MOST_ONCE }, &STARTS[..1]);
}

#[cfg(feature = "cron")]
mod schedules {
    use tasklock::locks::ScheduleEvent;

    use super::*;

    impl Journal {
        /// Follows the ticks of minute 1 and 2 with a clock that is this much behind.
        async fn schedule(&self, process: &Process, instance: usize, options: Options, behind: Duration) -> Verdict {
            let journal = self.clone();
            let note = move |event: &ScheduleEvent| match *event {
                ScheduleEvent::Ran(tick) => journal.note(tick, instance, Event::ReportedRan),
                ScheduleEvent::Done(tick) => journal.note(tick, instance, Event::ReportedDone),
                _ => {}
            };
            let schedule = process.lock.schedule("job", "1,2 0 * * *", "UTC").unwrap().starting_at(minute(1) - behind);
            let schedule = if options.at_most_once { schedule.at_most_once() } else { schedule };
            let ended = schedule.on_event(note).until(sleep(600 * SECOND)).run(|tick| self.job(tick, instance)).await;
            // A refusal before any answer comes at the start.
            rule(ended.is_ok() || !process.network.has_worked(), &format!("the schedule ends with {ended:?}"))
        }
    }

    /// The clock of one instance is a second ahead, so that it runs the job.
    fn sweep_schedules(options: Options) {
        for behind in [[10, 11], [11, 10]] {
            sweep(async |store, faulty| {
                let (journal, healthy) = (Journal::default(), store.healthy());
                let follow = async |process: &Process, instance: usize| {
                    let schedule = journal.schedule(process, instance, options, behind[instance] * SECOND);
                    process.network.live(schedule).await.unwrap_or(Ok(()))
                };
                let after_one_tick = async {
                    sleep(60 * SECOND).await;
                    faulty.network.end_the_sweep();
                };
                let ended = join!(follow(&faulty, FAULTY), follow(&healthy, HEALTHY), after_one_tick);
                ended.0.and(ended.1)?;
                journal.check(minute(1), options, &faulty, store).await?;
                journal.check(minute(2), options, &faulty, store).await
            });
        }
    }

    #[test]
    fn at_least_once() {
        sweep_schedules(DEFAULT);
    }

    #[test]
    fn at_most_once() {
        sweep_schedules(AT_MOST_ONCE);
    }
}
