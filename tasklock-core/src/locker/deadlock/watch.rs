//! [`Watch`]: searches for a deadlock while a task waits, and reports it.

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
    search::{Found, Step, Within, search},
    suspicion::Suspicion,
    values::{self, Written},
    waits::{self, Wait},
};
use crate::{
    driver::waiting::Wanted,
    error::LockError,
    holder::Blocked,
    locker::{current::Bodies, locker::Locker},
    report::reporter::Report,
};

/// The wait before the first search.
const DELAY: Duration = Duration::from_secs(2);
/// The pauses between searches. They grow by half, and are shortest while a cycle awaits its proof.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// How long a value outlasts the pause after its write.
const MARGIN: Duration = Duration::from_secs(10);

/// The waiter's end of a [`Wait`]. The wait is over when this is dropped.
pub(in crate::locker) struct Watch {
    wait: Arc<Wait>,
    verdict: watch::Receiver<Option<Arc<[Blocked]>>>,
    /// The watcher sends a channel, and the waiter answers on it. A future that its body no longer polls blocks no body.
    call: oneshot::Receiver<oneshot::Sender<()>>,
}

impl Watch {
    /// Returns `None` if this wait cannot be part of a deadlock.
    pub(in crate::locker) fn start(locker: &Locker, wanted: Wanted<'_>) -> Option<Self> {
        let is_endless = wanted.options.waits_without_end() && !wanted.is_try() && !wanted.part.has_other_end;
        let bodies = Bodies::here().filter(|bodies| is_endless && bodies.may_hang())?;
        let (wait, (caller, call)) = (Arc::new(Wait::new(locker, wanted.key, bodies)), oneshot::channel());
        let watch = Watch { wait: wait.clone(), verdict: wait.verdict.subscribe(), call };
        // The waiter's own runtime may have no timers.
        locker.driver().runtime().spawn(Watcher::run(wait, caller));
        Some(watch)
    }

    /// Completes if this wait has to end a deadlock.
    pub(in crate::locker) async fn deadlock(self) -> Arc<[Blocked]> {
        let Watch { wait, mut verdict, call } = self;
        let cycle = {
            let mut cycle = pin!(async move {
                _ = call.await.map(|answer| answer.send(()));
                verdict.wait_for(Option::is_some).await.ok().and_then(|cycle| cycle.clone())
            });
            poll_fn(|cx| if wait.bodies.are_here() { cycle.as_mut().poll(cx) } else { Poll::Ready(None) }).await
        };
        drop(wait);
        match cycle {
            Some(cycle) => cycle,
            None => pending().await,
        }
    }
}

struct Watcher {
    wait: Arc<Wait>,
    written: Written,
    suspicion: Suspicion,
    /// False if the store has no short-lived values, or has refused them.
    uses_store: bool,
    pause: Duration,
}

impl Watcher {
    async fn run(wait: Arc<Wait>, caller: oneshot::Sender<oneshot::Sender<()>>) {
        let is_polled = async {
            sleep(DELAY).await;
            let (answer, answered) = oneshot::channel();
            caller.send(answer).is_ok() && answered.await.is_ok()
        };
        if while_waiting(&wait, is_polled).await != Some(true) {
            return;
        }
        let (entered, uses_store) = (wait.enter(), values::exist_at(&wait.locker));
        let (written, suspicion) = Default::default();
        let mut watcher = Watcher { wait: wait.clone(), written, suspicion, uses_store, pause: FIRST_PAUSE };
        loop {
            if let Err(error) = watcher.look().await {
                watcher.uses_store &= error.is_retryable();
                wait.locker.driver().report(&wait.wanted, Report::NotSearched { error });
            }
            if while_waiting(&wait, sleep(watcher.pause)).await.is_none() {
                break;
            }
            watcher.pause = LONGEST_PAUSE.min(watcher.pause * 3 / 2);
        }
        drop(entered);
        if !watcher.written.is_empty() {
            let _turn = wait.locker.searching().lock().await;
            let _ = watcher.written.delete(&wait.locker).await;
        }
    }

    async fn look(&mut self) -> Result<(), LockError> {
        let wait = &self.wait;
        let mut found = search(wait, Within::Process).await?;
        if matches!(found, Found::Unknown) && self.uses_store {
            // One search at a time, so that many waiters cannot overload the store.
            let Some(_turn) = while_waiting(wait, wait.locker.searching().lock()).await else { return Ok(()) };
            self.written.write(wait, self.pause + MARGIN).await?;
            found = search(wait, Within::Store).await?;
        }
        // A wait that has ended during the search may have found its own value, which is still at the store.
        let (Found::Cycle(cycle), false) = (found, wait.verdict.is_closed()) else { return Ok(()) };
        if self.suspicion.is_proven_by(cycle.iter().map(|step| (&step.edge, step.local.is_none()))) {
            conclude(wait, &cycle);
        } else {
            self.pause = SHORTEST_PAUSE;
        }
        Ok(())
    }
}

/// Runs `future` until the wait is over.
async fn while_waiting<T>(wait: &Wait, future: impl Future<Output = T>) -> Option<T> {
    select! {
        biased;
        () = wait.verdict.closed() => None,
        output = future => Some(output),
    }
}

/// Reports a deadlock once in this process, and ends the chosen wait if it is in this process.
fn conclude(finder: &Arc<Wait>, cycle: &[Step]) {
    let blocked = || cycle.iter().map(|step| step.edge.blocked.clone()).collect::<Vec<_>>();
    let mut local = vec![finder.clone()];
    for Step { edge, locker, local: wait, .. } in cycle.iter().filter(|step| step.local.is_some()) {
        local.extend(
            waits::under(locker, &edge.blocked.holds).into_iter().map(|(beside, _)| beside).chain(wait.clone()),
        );
    }
    let locks = cycle.iter().map(|Step { edge, .. }| (edge.blocked.holds.hash64(), edge.blocked.holder.clone()));
    if waits::is_news(&local, locks.collect()) {
        finder.locker.driver().report(&finder.wanted, Report::Deadlock { cycle: blocked() });
    }
    let chosen = cycle.iter().enumerate().filter(|(_, step)| step.edge.may_fail).max_by_key(|(_, step)| step.edge.wait);
    if let Some((position, Step { local: Some(wait), .. })) = chosen {
        let mut cycle = blocked();
        cycle.rotate_left(position);
        wait.verdict.send_replace(Some(cycle.into()));
    }
}
