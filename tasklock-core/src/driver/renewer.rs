//! [`Renewer`]: the background task of a locker. It wakes the engine on time, collects the renewals that are due, and
//! receives what the store reports.

use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
};

use super::{
    driver::{Driver, spawn},
    followup::Followup,
    hold::Place,
};
use crate::{
    backend::{Event, erased::DynLock},
    clock::Mono,
    engine::{Call, Input},
    workers::let_others_run,
};

/// Dropping it closes the locker: the last task has ended, or the runtime ends.
pub(super) struct Renewer {
    driver: Arc<Driver>,
}

/// The longest sleep. While the machine sleeps, timers stand still, but leases do not.
const NAP: Duration = Duration::from_secs(1);
/// How many reports of the store are handled together.
const REPORTS: usize = 4096;

impl Renewer {
    pub(super) fn new(driver: Arc<Driver>) -> Self {
        Renewer { driver }
    }

    /// Runs until the last locker and the last guard are gone, and all releases are done.
    pub(super) async fn run(self, last_dropped: oneshot::Receiver<Infallible>) {
        let renewer = self;
        let driver = &renewer.driver;
        let drained = async {
            let _ = last_dropped.await;
            driver.drain().await;
        };
        let (to, mut reports) = mpsc::channel(REPORTS);
        // A task of its own, so that a panic of the backend ends only these reports.
        let mut listener = JoinSet::new();
        listener.spawn(listen(driver.services.store.backend.clone(), to));
        let mut reported = Vec::new();
        tokio::pin!(drained);
        loop {
            tokio::select! {
                biased;
                () = &mut drained => break,
                () = driver.services.alarm.moved() => {}
                () = driver.sleep() => driver.handle_timers(),
                1.. = reports.recv_many(&mut reported, REPORTS) => {
                    driver.store_reports(&mut reported);
                    // However much the store reports, other tasks have their turn.
                    let_others_run().await;
                }
                Some(Err(panic)) = listener.join_next() => {
                    let backend = driver.services.reporter.backend;
                    tracing::error!(target: "tasklock", backend, "the backend panicked, and losses are noticed only at renewals: {panic}");
                }
            }
        }
        listener.shutdown().await;
    }
}

impl Drop for Renewer {
    fn drop(&mut self) {
        self.driver.services.closing.stop();
        // Releases still work where the backend needs no runtime.
        self.driver.close(self.driver.now(), |_| false);
        self.driver.input_to_all(&Input::Recheck);
    }
}

async fn listen(backend: Arc<dyn DynLock>, to: mpsc::Sender<Event>) {
    while to.send(backend.event().await).await.is_ok() {}
}

impl Driver {
    async fn sleep(&self) {
        match self.services.alarm.at() {
            Mono::NEVER => std::future::pending().await,
            time => self.services.clock.sleep_until(time.min(self.now().after(NAP))).await,
        }
    }

    fn handle_timers(self: &Arc<Self>) {
        let now = self.now();
        if now < self.services.alarm.at() {
            return;
        }
        self.services.alarm.clear();
        if let Some(time) = self.services.reporter.check_outage(now) {
            self.services.alarm.set_by(time);
        }
        let (mut followup, mut due) = (Followup::default(), Vec::new());
        for number in 0..self.stripes.len() {
            let mut stripe = self.stripes.at(number);
            let next = stripe.take_due(now, &mut due);
            for slot in due.drain(..) {
                let place = Place { stripe: number as u16, slot };
                let inputs = stripe.slot(slot).map(|slot| slot.tasks.check(now, &mut followup)).unwrap_or_default();
                for input in inputs.into_iter().chain([Input::Wake]) {
                    stripe.step(&self.services, place, now, input, &mut followup);
                }
            }
            drop(stripe);
            self.services.alarm.set_by(next);
        }
        self.queue_attempts(&mut followup);
        let mut renewals = Vec::new();
        followup.finish(&self.services, |call| match call.call.call {
            Call::Renew { .. } if call.value.is_none() => renewals.push(call),
            _ => spawn(self, call),
        });
        self.renew_in_batches(renewals);
    }

    fn store_reports(self: &Arc<Self>, events: &mut Vec<Event>) {
        let (mut lost, mut recheck) = (HashMap::new(), false);
        for event in events.drain(..) {
            match event {
                Event::Lost(lease, reason) => drop(lost.insert(lease, reason)),
                Event::Recheck => recheck = true,
            }
        }
        for place in self.in_use() {
            let inputs: Vec<_> = match self.stripes.at(place.stripe.into()).slot(place.slot) {
                Some(slot) => {
                    let losses = slot.state.lease_ids().filter_map(|id| Some(Input::Lost(id, *lost.get(&id)?)));
                    losses.chain(recheck.then_some(Input::Recheck)).collect()
                }
                None => continue,
            };
            inputs.into_iter().for_each(|input| self.input(place, input));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{task::yield_now, time::advance};

    use super::*;
    use crate::{Locker, MemoryLock, driver::own_call::OwnCall};

    /// Otherwise a process with many leases would wake each of them again and again.
    #[tokio::test(start_paused = true)]
    async fn a_lock_is_woken_only_when_its_time_has_come() {
        let locker = Locker::new(MemoryLock::new()).expect("a locker");
        let _guard = locker.acquire("job").await.expect("the lock");
        let driver = locker.driver();
        let place = driver.in_use()[0];
        let mut due = Mono::NEVER;
        // Every step takes this call away.
        if let Some(slot) = driver.stripes.at(place.stripe.into()).slot(place.slot) {
            due = slot.state.wake_at();
            slot.own_call = Some(OwnCall::new(&driver.services.runtime, Box::pin(async {})));
        }
        let is_woken = || {
            let mut stripe = driver.stripes.at(place.stripe.into());
            stripe.slot(place.slot).is_some_and(|slot| slot.own_call.is_none())
        };
        advance(due.since(driver.now()) - Duration::from_millis(10)).await;
        driver.services.alarm.set_by(driver.now());
        driver.handle_timers();
        assert!(!is_woken(), "10 ms too early");
        advance(Duration::from_millis(11)).await;
        while !is_woken() {
            yield_now().await;
        }
    }
}
