//! A fleet with random events. Each event has limits for the time without a worker, and for the number of moves.

use std::{mem, time::Duration};

use tasklock::testing::{Fault, seeds};
use tasklock_tests::Random;
use tokio::{runtime::Builder, time::sleep};

use super::{
    MS, S,
    fleet::{ALL_CALLS, Fleet, Instance, Work, shares},
};

const TTL: Duration = Duration::from_secs(30);
const GRACE: Duration = Duration::from_secs(3);
/// A call without a reply ends after this time.
const PATIENCE: Duration = Duration::from_secs(10);
/// The limits in the documentation of `Shards`, from the last event.
const ALL_WORK: Duration = Duration::from_secs(30 + 3 + 3 * 5);
const EQUAL_SHARES: Duration = Duration::from_secs(12 * 30);
/// The ttl, two rounds, twice the grace period, and half a round for each of six batches.
const JOIN: Duration = Duration::from_secs(30 + 2 * 5 + 2 * 3 + 15);
/// After this time, the fleet has forgotten the crashes of the last event.
const FORGETS: Duration = Duration::from_secs(6 * 30);

#[derive(Clone, Copy, Debug)]
enum Event {
    /// Joins, stops, crashes and outages in quick succession.
    Mixture,
    RestartLoop,
    RestartOfAll,
    RollingDeploy,
    /// Instances are added, and stopped again, several times.
    Autoscaling,
    /// A deploy that is undone soon after its start, or after its end.
    Rollback,
    FrozenInstance,
    WorkThatEnds,
    BrokenMachine,
}

struct World {
    random: Random,
    fleet: Fleet,
    living: Vec<Instance>,
    gone: Vec<Instance>,
}

impl World {
    fn start(&self, work: Work) -> Instance {
        self.fleet.start_with(work, |shards| shards.grace(GRACE))
    }

    fn up_to(&mut self, longest: Duration) -> Duration {
        MS(self.random.next(longest.as_millis() as u64))
    }

    /// Returns the lowest uptime, and the most moves, that this event may cause.
    async fn perform(&mut self, event: Event) -> (f64, usize) {
        let count = self.fleet.count as usize;
        match event {
            Event::Mixture => {
                for _ in 0..1 + self.random.next(3) {
                    sleep(self.up_to(S(12))).await;
                    self.small_event().await;
                }
                (0.0, usize::MAX)
            }
            Event::RestartLoop => {
                let (life, pause) = (self.up_to(TTL * 2), self.up_to(TTL * 2));
                self.fleet.restart_loop(life, pause, 50).await;
                (0.9, 3 * count)
            }
            Event::RestartOfAll => {
                self.living.iter().for_each(Instance::kill);
                sleep(self.up_to(S(12))).await;
                let restarted = self.living.iter().map(|_| self.start(Work::Endless)).collect();
                self.gone.extend(mem::replace(&mut self.living, restarted));
                (0.0, 2 * count)
            }
            Event::RollingDeploy => {
                self.deploy(Work::Endless).await;
                (0.7, 3 * count)
            }
            Event::Autoscaling => {
                sleep(FORGETS).await;
                for _ in 0..4 {
                    let added = 1 + self.random.next(2) as usize;
                    (0..added).for_each(|_| self.living.push(self.start(Work::Endless)));
                    self.check_shares_after_joins().await;
                    sleep(self.up_to(TTL * 6)).await;
                    (0..added).for_each(|_| self.stop_newest());
                    sleep(GRACE + self.up_to(TTL * 2)).await;
                }
                (0.85, 12 * count)
            }
            Event::Rollback => {
                sleep(FORGETS).await;
                for _ in 0..3 {
                    if self.random.next(2) == 0 {
                        self.deploy(Work::Endless).await;
                    } else {
                        self.living.push(self.start(Work::Endless));
                        sleep(self.up_to(TTL * 3)).await;
                        self.stop_newest();
                    }
                    sleep(self.up_to(TTL * 3)).await;
                }
                self.living.push(self.start(Work::Endless));
                self.check_shares_after_joins().await;
                self.stop_newest();
                (0.8, 10 * count)
            }
            Event::FrozenInstance => {
                let frozen = self.start(Work::Endless);
                sleep(self.up_to(TTL * 2)).await;
                frozen.freeze();
                sleep(TTL * 20).await;
                frozen.faults.clear();
                self.living.push(frozen);
                sleep(TTL * 3).await;
                (0.95, count)
            }
            Event::WorkThatEnds => {
                let after = self.up_to(S(1));
                self.deploy(Work::Ends(after)).await;
                sleep(EQUAL_SHARES).await;
                let measure = self.fleet.measure(sleep(TTL * 4)).await;
                assert_eq!(measure.all_moves(), 0, "work that ends has moved");
                self.living.iter().for_each(|instance| instance.set_work(Work::Endless));
                (0.0, 3 * count)
            }
            Event::BrokenMachine => {
                let broken = self.start(Work::Fails);
                sleep(TTL * 60).await;
                broken.stop.cancel();
                self.gone.push(broken);
                (0.95, 2 * count + 10)
            }
        }
    }

    async fn small_event(&mut self) {
        let chosen = self.random.next(self.living.len() as u64) as usize;
        match self.random.next(7) {
            event @ (0 | 1) if self.living.len() > 1 => {
                let instance = self.living.remove(chosen);
                if event == 0 {
                    instance.kill()
                } else {
                    instance.stop.cancel()
                }
                self.gone.push(instance);
            }
            event @ (2 | 3) => {
                let late = Fault::Straggle(self.up_to(S(8)));
                let fault = [Fault::Refuse, Fault::Hang, Fault::LoseReply, late][self.random.next(4) as usize];
                let outage = self.up_to(S(60));
                let affected = if event == 2 { &self.living[chosen..=chosen] } else { &self.living[..] };
                affected.iter().for_each(|instance| instance.fail(&ALL_CALLS, fault));
                sleep(outage).await;
                affected.iter().for_each(|instance| instance.faults.clear());
                sleep(PATIENCE).await;
            }
            _ => self.living.push(self.start(Work::Endless)),
        }
    }

    fn stop_newest(&mut self) {
        let newest = self.living.pop().unwrap();
        newest.stop.cancel();
        self.gone.push(newest);
    }

    /// Earlier clean stops must not delay a newcomer's share.
    async fn check_shares_after_joins(&self) {
        sleep(JOIN).await;
        let shares = shares(&self.living);
        assert!(shares.iter().all(|share| *share >= self.fleet.count as usize / shares.len()), "{shares:?}");
    }

    /// Replaces one instance after the other. Each new one starts before the old one stops.
    async fn deploy(&mut self, work: Work) {
        for old in mem::take(&mut self.living) {
            self.living.push(self.start(work));
            sleep(self.up_to(S(20))).await;
            old.stop.cancel();
            self.gone.push(old);
            sleep(self.up_to(S(20))).await;
        }
    }
}

/// Performs the events in a random order.
async fn run(seed: u64, events: &[Event]) {
    let fleet = Fleet::new([5, 16, 1, 23][seed as usize % 4], TTL);
    let mut world = World { random: Random::new(seed), fleet: fleet.clone(), living: Vec::new(), gone: Vec::new() };
    world.living = vec![world.start(Work::Endless), world.start(Work::Endless)];
    sleep(TTL * 3).await;
    let mut events = events.to_vec();
    while !events.is_empty() {
        let event = events.swap_remove(world.random.next(events.len() as u64) as usize);
        let mut limits = (1.0, 0);
        let measure = fleet.measure(async {
            limits = world.perform(event).await;
            sleep(ALL_WORK).await;
            // Batches may still move to a new instance. A shard that the event has stopped would have paused for far longer.
            assert_eq!(fleet.stranded(), 0, "after {event:?}");
        });
        let measure = measure.await;
        let (uptime, moves) = limits;
        assert!(measure.lowest_uptime() >= uptime && measure.all_moves() <= moves, "{event:?}: {measure:?}");

        sleep(EQUAL_SHARES - ALL_WORK).await;
        let shares = shares(&world.living);
        assert!(shares.iter().max().unwrap() - shares.iter().min().unwrap() <= 1, "after {event:?}: {shares:?}");
        let calm = fleet.measure(sleep(TTL * 3)).await;
        assert!(calm.starts == 0 && calm.lowest_uptime() == 1.0, "after {event:?}: {calm:?}");
    }
    for instance in world.living.into_iter().chain(world.gone) {
        instance.stop.cancel();
        assert!(instance.task.await.map_or_else(|error| error.is_cancelled(), |ended| ended.is_ok()));
    }
}

fn check(count: u64, events: &[Event]) {
    for seed in seeds(count) {
        Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(run(seed, events));
    }
}

#[test]
fn shards_keep_working_after_joins_crashes_and_outages() {
    check(1, &[Event::Mixture, Event::Mixture, Event::RestartOfAll]);
}

#[test]
fn shards_keep_working_beside_a_restart_loop() {
    check(1, &[Event::RestartLoop]);
}

#[test]
fn shards_keep_working_beside_a_frozen_or_broken_machine() {
    check(1, &[Event::FrozenInstance, Event::BrokenMachine]);
}

#[test]
fn shards_seldom_move_during_deploys() {
    check(1, &[Event::RollingDeploy, Event::WorkThatEnds]);
}

#[test]
fn shards_follow_autoscaling_and_rollbacks() {
    check(1, &[Event::Autoscaling, Event::Rollback]);
}

#[cfg(feature = "stress")]
mod long {
    use super::Event::*;

    #[test]
    fn shards_keep_working_through_all_events() {
        let events = [
            Mixture,
            Mixture,
            RestartLoop,
            RestartOfAll,
            RollingDeploy,
            Autoscaling,
            Rollback,
            FrozenInstance,
            WorkThatEnds,
            BrokenMachine,
        ];
        super::check(4, &events);
    }
}
