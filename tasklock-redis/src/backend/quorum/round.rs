//! Calls to several nodes at once.

use std::{fmt, future::poll_fn, pin::pin, task::Poll, time::Duration};

use tasklock_core::backend::BoxFuture;
use tokio::runtime::Handle;

/// One call to each of several nodes. When the round is dropped, unanswered calls continue in the background.
/// Otherwise, slow nodes would miss renewals and releases.
pub(super) struct Round<T: Send + 'static> {
    runtime: Handle,
    calls: Vec<Option<BoxFuture<'static, T>>>,
}

impl<T: Send + 'static> Round<T> {
    pub(super) fn new(runtime: &Handle, calls: impl IntoIterator<Item = BoxFuture<'static, T>>) -> Self {
        Round { runtime: runtime.clone(), calls: calls.into_iter().map(Some).collect() }
    }

    /// Passes each answer to `on_answer`, with the position of its call. Returns when `on_answer` returns `true`, when
    /// no answer is missing, or when the time limit is over.
    pub(super) async fn receive(&mut self, limit: Duration, mut on_answer: impl FnMut(usize, T) -> bool + Send) {
        let mut time_is_over = pin!(tokio::time::sleep(limit));
        poll_fn(|cx| {
            // The first poll sends all calls. Only then is the first answer handled.
            let mut answers = Vec::new();
            for (position, call) in self.calls.iter_mut().enumerate() {
                if let Some(Poll::Ready(answer)) = call.as_mut().map(|call| call.as_mut().poll(cx)) {
                    *call = None;
                    answers.push((position, answer));
                }
            }
            let mut is_done = false;
            for (position, answer) in answers {
                is_done |= on_answer(position, answer);
            }
            if is_done || self.calls.iter().all(Option::is_none) || time_is_over.as_mut().poll(cx).is_ready() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

impl<T: Send + 'static> Drop for Round<T> {
    fn drop(&mut self) {
        for call in self.calls.drain(..).flatten() {
            self.runtime.spawn(call);
        }
    }
}

impl<T: Send + 'static> fmt::Debug for Round<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Round").field("unanswered", &self.calls.iter().flatten().count()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    };

    use super::*;

    fn call(after: u64, answered: &Arc<AtomicU32>) -> BoxFuture<'static, u64> {
        let answered = answered.clone();
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(after)).await;
            answered.fetch_add(1, Ordering::SeqCst);
            after
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_does_not_wait_for_slow_nodes_and_does_not_abandon_them() {
        let answered = Arc::new(AtomicU32::new(0));
        let calls = [10, 20, 30, 5_000, 9_000].map(|after| call(after, &answered));
        let mut round = Round::new(&Handle::current(), calls);
        let start = tokio::time::Instant::now();
        let mut seen = Vec::new();
        round
            .receive(Duration::from_secs(1), |position, after| {
                seen.push((position, after));
                seen.len() == 3
            })
            .await;
        assert_eq!((seen, start.elapsed()), (vec![(0, 10), (1, 20), (2, 30)], Duration::from_millis(30)));
        let mut more = 0;
        round
            .receive(Duration::from_secs(1), |_, _| {
                more += 1;
                false
            })
            .await;
        assert_eq!((more, start.elapsed()), (0, Duration::from_millis(1_030)), "the time limit was exceeded");
        drop(round);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(answered.load(Ordering::SeqCst), 5);
    }
}
