//! [`Waiting`]: a task that waits for its lock.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use super::{
    after::After,
    driver::Driver,
    hold::Place,
    own_call::Caller,
    seat::{Acquired, Seat},
};
use crate::{
    clock::Mono,
    engine::{Answer, Input, TaskId, Waiter},
    error::LockError,
    key::name::Key,
    lease_id::LeaseId,
    options::Options,
};

/// The first attempt, if it was made in one call for several keys.
pub(crate) struct Attempt {
    pub(crate) lease: LeaseId,
    pub(crate) sent: Mono,
    pub(crate) answer: Answer,
    pub(crate) in_doubt: bool,
}

/// An acquisition after its first step.
pub(crate) enum Enqueued<'a> {
    Ended(Acquired),
    Waiting(Waiting<'a>),
}

impl Driver {
    /// Adds a task to the wait queue. If the store answers at once, the result is there without waiting.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        key: &Key,
        options: &Arc<Options>,
        (since, now): (Mono, Mono),
        task: Option<TaskId>,
        attempt: Option<Attempt>,
    ) -> Enqueued<'_> {
        let queue = options.queue_key(key);
        let mut after = After::default();
        let (number, mut shard) = self.shards.numbered(&queue);
        // A shutdown sets this mark before it locks the shard. The engine still receives a finished attempt, to release its lease.
        if attempt.is_none() && self.services.closing.is_closed() {
            return Enqueued::Ended(Acquired::Failed(LockError::ShutDown.into()));
        }
        let place = Place { shard: number as u16, slot: shard.slot_for(&queue, key, self.strict) };
        // A task that waits again keeps its ID, and so its position. It needs a new ID if its release is still under way.
        let task = task.filter(|task| shard.slot(place.slot).is_some_and(|slot| slot.tasks.get(*task).is_none()));
        let task = task.unwrap_or_else(|| shard.new_task());
        let waiter = Waiter { task, since, options: options.clone() };
        if let Some(slot) = shard.slot(place.slot) {
            slot.tasks.add(&self.services, task, since, options);
        }
        let input = match attempt {
            None => Input::Acquire(waiter),
            Some(Attempt { lease, sent, answer, in_doubt }) => {
                Input::Attempted { waiter, lease, sent, answer, in_doubt }
            }
        };
        shard.step(&self.services, place, now, input, &mut after);
        let result = match (after.acquired.take(), shard.slot(place.slot)) {
            (Some(acquired), _) => Enqueued::Ended(acquired),
            (None, Some(slot)) => {
                let own_call = self.own_call(slot, now, &mut after);
                let seat = Some(slot.tasks.seat(task, now, slot.state.is_held(), &mut after));
                shard.schedule(&self.services, place.slot);
                Enqueued::Waiting(Waiting { driver: self, place, task, seat, own_call })
            }
            (None, None) => Enqueued::Ended(Acquired::Failed(LockError::ShutDown.into())),
        };
        drop(shard);
        self.finish(&mut after);
        result
    }

    /// A task no longer waits for the lock.
    fn leave(self: &Arc<Self>, place: Place, task: TaskId) {
        let (mut after, now) = (After::default(), self.now());
        let mut shard = self.shards.at(place.shard.into());
        if let Some(slot) = shard.slot(place.slot) {
            slot.tasks.end(task);
            shard.step(&self.services, place, now, Input::Cancelled(task), &mut after);
        }
        drop(shard);
        self.finish(&mut after);
    }
}

/// A task that waits. If it is dropped, the task leaves the wait queue.
pub(crate) struct Waiting<'a> {
    driver: &'a Arc<Driver>,
    place: Place,
    task: TaskId,
    /// `None` once the task has its result.
    seat: Option<Arc<Seat>>,
    own_call: Option<Caller>,
}

impl Future for Waiting<'_> {
    type Output = Acquired;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Acquired> {
        if let Some(call) = &mut self.own_call {
            ready!(Pin::new(call).poll(cx));
            self.own_call = None;
        }
        let Some(seat) = &self.seat else { return Poll::Pending };
        let (polled, was_silent) = seat.poll(cx);
        if was_silent && polled.is_pending() {
            self.driver.input(self.place, Input::Responsive(self.task));
        }
        let acquired = ready!(polled);
        self.seat = None;
        Poll::Ready(acquired)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.seat.is_some() {
            self.driver.leave(self.place, self.task);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{task::yield_now, time::timeout};

    use super::*;
    use crate::{Locker, MemoryLock};

    /// A task finds its deadline in the past, just before the engine receives a renewal. The task releases, and waits again.
    #[tokio::test(start_paused = true)]
    async fn a_task_can_wait_again_before_its_release_has_ended() {
        let locker = Locker::new(MemoryLock::new()).expect("a locker");
        let (guard, other) = (locker.acquire("job").await.expect("the lock"), locker.key("job"));
        tokio::spawn(async move { other.acquire().await.map(drop) });
        yield_now().await;
        let (driver, hold) = (locker.driver(), guard.lease().0.clone());
        drop(guard);
        let now = driver.now();
        let Enqueued::Waiting(again) = driver.enqueue(&hold.key, locker.options(), (now, now), Some(hold.task), None)
        else {
            panic!("the hand-off needs a call to the store");
        };
        assert!(matches!(timeout(Duration::from_secs(60), again).await, Ok(Acquired::Lock(_))));
    }
}
