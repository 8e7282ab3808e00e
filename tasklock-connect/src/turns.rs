//! [`Turns`]: shares a few connections among calls, by their [`Priority`].

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use tokio::sync::oneshot;

use tasklock_core::__private::Priority;
use tasklock_core::__private::lock;

/// How many `Begun` or `Ending` calls in a row may overtake a waiting `New` call. Without this limit, polls for
/// contended keys could starve first attempts on free keys.
const MAX_OVERTAKES: u32 = 8;

/// A priority semaphore that limits the requests in flight. `New` calls cannot take all turns (permits): one is
/// reserved for other priorities, unless there is only one in total. Clones share their turns.
#[derive(Clone, Debug)]
pub struct Turns(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    free: usize,
    /// How many more turns `New` calls may take.
    free_for_new: usize,
    /// The waiting calls of each priority.
    waiting: [VecDeque<oneshot::Sender<Turn>>; 4],
    /// How many `Begun` or `Ending` calls have overtaken the oldest waiting `New` call.
    overtaken: u32,
    /// Whether `Ending` goes before `Begun` next time. The two priorities alternate.
    ending_is_next: bool,
}

/// A permit for one request in flight. Dropping it releases the permit.
#[derive(Debug)]
pub struct Turn(Option<(Turns, Priority)>);

impl Turns {
    /// Creates one turn per connection.
    #[must_use]
    pub fn new(connections: usize) -> Self {
        let free_for_new = connections.saturating_sub(1).max(1);
        Turns(Arc::new(Mutex::new(State {
            free: connections,
            free_for_new,
            waiting: Default::default(),
            overtaken: 0,
            ending_is_next: false,
        })))
    }

    /// Takes a turn if that needs no waiting.
    #[must_use]
    pub fn try_take(&self, priority: Priority) -> Option<Turn> {
        let is_taken = lock(&self.0).take(priority);
        is_taken.then(|| self.turn(priority))
    }

    /// Waits for a turn. Calls of one priority get their turns in order.
    pub async fn take(&self, priority: Priority) -> Turn {
        let turn = {
            let mut state = lock(&self.0);
            if state.take(priority) {
                return self.turn(priority);
            }
            let (to, turn) = oneshot::channel();
            let waiting = &mut state.waiting[priority as usize];
            if waiting.len() == waiting.capacity() {
                waiting.retain(|to| !to.is_closed());
            }
            waiting.push_back(to);
            turn
        };
        // Receiving cannot fail, because `self` keeps the sender until it has sent a turn.
        turn.await.unwrap_or(Turn(None))
    }

    fn turn(&self, priority: Priority) -> Turn {
        Turn(Some((self.clone(), priority)))
    }
}

impl State {
    fn take(&mut self, priority: Priority) -> bool {
        let is_new = usize::from(priority == Priority::New);
        let is_free = self.free > 0 && self.free_for_new >= is_new;
        if is_free {
            (self.free, self.free_for_new) = (self.free - 1, self.free_for_new - is_new);
        }
        is_free
    }

    fn put_back(&mut self, priority: Priority) {
        self.free += 1;
        self.free_for_new += usize::from(priority == Priority::New);
    }

    /// Takes a turn for the waiting call that comes next.
    fn next(&mut self) -> Option<(Priority, oneshot::Sender<Turn>)> {
        use Priority::{Begun, Ending, Held, New};
        let [first, second] = if self.ending_is_next { [Ending, Begun] } else { [Begun, Ending] };
        let order =
            if self.overtaken < MAX_OVERTAKES { [Held, first, second, New] } else { [Held, New, first, second] };
        let priority = order.into_iter().find(|next| !self.waiting[*next as usize].is_empty() && self.take(*next))?;
        match priority {
            Begun | Ending => {
                let new_ones_wait = !self.waiting[New as usize].is_empty();
                self.overtaken = if new_ones_wait { MAX_OVERTAKES.min(self.overtaken + 1) } else { 0 };
                self.ending_is_next = priority == Begun;
            }
            New => self.overtaken = 0,
            Held => {}
        }
        Some((priority, self.waiting[priority as usize].pop_front()?))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some((turns, priority)) = self.0.take() else { return };
        let mut ended = Some(priority);
        loop {
            let mut state = lock(&turns.0);
            ended.into_iter().for_each(|priority| state.put_back(priority));
            let Some((priority, to)) = state.next() else { return };
            drop(state);
            // If the waiter was cancelled, the next iteration reassigns its turn. Dropping the turn would recurse once
            // per such waiter.
            ended = to.send(turns.turn(priority)).err().and_then(|mut turn| turn.0.take()).map(|_| priority);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, future::join_all};

    use super::{Priority::*, *};

    /// Returns the order in which these calls get the only connection.
    async fn order(calls: &[Priority]) -> Vec<Priority> {
        let turns = Turns::new(1);
        let order = Mutex::new(Vec::new());
        let first = turns.try_take(New);
        let call = async |priority: &Priority| {
            let _turn = turns.take(*priority).await;
            lock(&order).push(*priority);
        };
        tokio::join!(biased; join_all(calls.iter().map(call)), async { drop(first) });
        order.into_inner().unwrap()
    }

    #[tokio::test]
    async fn what_is_held_goes_first_on_one_connection() {
        assert_eq!(order(&[New, Begun, New, Held, Begun]).await, [Held, Begun, Begun, New, New]);
    }

    #[tokio::test]
    async fn releases_and_begun_calls_take_turns() {
        assert_eq!(order(&[Ending, Ending, Ending, Begun, Begun]).await, [Begun, Ending, Begun, Ending, Ending]);
    }

    #[tokio::test]
    async fn polls_do_not_starve_new_calls() {
        let order = order(&[[New].as_slice(), &[Begun; 20]].concat()).await;
        assert_eq!(order.iter().position(|priority| *priority == New), Some(MAX_OVERTAKES as usize));
    }

    #[test]
    fn new_calls_leave_one_connection() {
        let turns = Turns::new(3);
        let taken = [New, New, New, Held, Held].map(|priority| turns.try_take(priority));
        assert_eq!(taken.each_ref().map(Option::is_some), [true, true, false, true, false]);
    }

    #[test]
    fn callers_that_have_gone_keep_no_turn() {
        let turns = Turns::new(1);
        let first = turns.try_take(Held);
        let mut waiting: Vec<_> = (0..100_000).map(|_| Box::pin(turns.take(New))).collect();
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));
        // This caller goes after it has been sent the turn.
        let last = waiting.pop();
        drop((waiting, first));
        assert!(turns.try_take(Held).is_none());
        drop(last);
        assert!(turns.try_take(New).is_some());
    }
}
