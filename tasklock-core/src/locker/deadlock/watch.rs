//! [`Watch`]: registers a long wait for the search, and ends it if it is chosen to end a deadlock.

use std::{
    future::{pending, poll_fn},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use tokio::{
    select,
    sync::{oneshot, watch},
    time::sleep,
};

use super::{
    searcher::Registration,
    waits::{BodyWait, Resolution},
};
use crate::{
    driver::waiting::Wanted,
    error::lock_error::LockError,
    locker::{current::Bodies, locker::Locker},
    model::mode::Mode,
    runtime::clock::Mono,
};

/// The wait before the first search.
const DELAY: Duration = Duration::from_secs(2);

/// The waiter's end of a [`BodyWait`]. The wait is over when this is dropped.
pub(in crate::locker) struct Watch {
    wait: Arc<BodyWait>,
    since: Mono,
    verdict: watch::Receiver<Option<Resolution>>,
    /// Receives a ping from `register_if_long`. The reply proves that the wait is still polled; otherwise it does not
    /// block its body.
    call: oneshot::Receiver<oneshot::Sender<()>>,
}

impl Watch {
    /// Returns `None` if this wait cannot be part of a deadlock, or ends before its first search.
    pub(in crate::locker) fn start(locker: &Locker, wanted: Wanted<'_>) -> Option<Self> {
        let bodies = Bodies::here()?;
        let Wanted { options, part, since, .. } = wanted;
        let has_alternative = part.can_end_without_key || options.mode == Mode::Member;
        let is_short = wanted.is_try() || options.end_of_wait(since) <= since.after(DELAY);
        if has_alternative || is_short || !bodies.keep_a_lock() {
            return None;
        }
        let wait = Arc::new(BodyWait::new(locker, wanted, bodies));
        let (caller, call) = oneshot::channel();
        let watch = Watch { wait: wait.clone(), since, verdict: wait.verdict.subscribe(), call };
        // The waiter's own runtime may have no timers.
        locker.driver().runtime().spawn(register_if_long(wait, caller));
        Some(watch)
    }

    /// Completes with the error of the wait, if this wait has to end a deadlock.
    pub(in crate::locker) async fn deadlock(self) -> LockError {
        let Watch { wait, since, mut verdict, call } = self;
        let verdict = {
            let mut verdict = pin!(async move {
                _ = call.await.map(|answer| answer.send(()));
                verdict.wait_for(Option::is_some).await.ok().and_then(|verdict| verdict.clone())
            });
            poll_fn(|cx| if wait.bodies.are_here() { verdict.as_mut().poll(cx) } else { Poll::Ready(None) }).await
        };
        let key = wait.wanted.clone();
        match verdict {
            Some(Resolution::Deadlock(cycle)) => LockError::Deadlock { key, cycle },
            Some(Resolution::Timeout) => {
                let driver = wait.locker.driver();
                let holder = driver.known_holder(&key);
                LockError::Timeout { key, waited: driver.now().since(since), holder }
            }
            // The future has left its bodies, and continues as a plain wait.
            None => {
                drop(wait);
                pending().await
            }
        }
    }
}

async fn register_if_long(wait: Arc<BodyWait>, caller: oneshot::Sender<oneshot::Sender<()>>) {
    let register = async {
        sleep(DELAY).await;
        let (answer, answered) = oneshot::channel();
        let is_polled = caller.send(answer).is_ok() && answered.await.is_ok();
        if is_polled {
            let _registration = Registration::new(&wait);
            pending::<()>().await;
        }
    };
    select! {
        biased;
        () = wait.verdict.closed() => {}
        () = register => {}
    }
}
