//! Acquires several keys: all of them, or none.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use crate::{
    backend::{AcquireAllReply, Intent, Request, erased::gone},
    clock::Mono,
    driver::{
        env::{ANSWER_WAIT, caught},
        seat::Acquired,
        shutdown::InBackground,
        waiting::{Attempt, Enqueued},
    },
    engine::Answer,
    error::{Applied, BackendError, LockError},
    key::name::Key,
    lease_id::LeaseId,
    locker::{acquire::acquire, core::Core, current, guard::Guard, guards::Guards},
    options::{Options, Wait},
    report::reporter::Report,
    retry::{ERROR_PAUSES, TRY_ATTEMPTS},
};

/// Acquires all of `keys`, which are sorted and without duplicates, or none of them.
pub(crate) async fn acquire_all(core: &Arc<Core>, keys: &[Key], options: &Arc<Options>) -> Result<Guards, LockError> {
    let shared = &core.shared;
    shared.check_open()?;
    let would_wait = |key: &&Key| !options.is_try() && current::would_wait_for_itself(shared, key, options);
    if let Some(key) = keys.iter().find(would_wait) {
        return Err(LockError::WouldDeadlock { key: key.clone() });
    }
    let started = shared.clock.now();
    let can = shared.backend.extensions().acquire_all.is_some_and(|power| (2..=power.most()).contains(&keys.len()));
    // One step at the store would overtake the waiters of this process.
    if can && (options.is_try() || !keys.iter().any(|key| shared.is_in_use(key))) {
        let (mut step, in_background) = (InOneStep::new(core, keys, options, started), InBackground::new(shared));
        let (reply, guards) = oneshot::channel();
        // If the caller drops this future, the task goes on, and its guards release the locks.
        shared.runtime.spawn(async move {
            let outcome = step.run(|| reply.is_closed()).await;
            if !matches!(outcome, Ok(Some(_))) && (step.in_doubt || reply.is_closed()) {
                step.withdraw();
            }
            drop(reply.send(outcome));
            drop(in_background);
        });
        if let Some(guards) = guards.await.unwrap_or(Err(LockError::ShutDown))? {
            return Ok(guards.complete());
        }
    }
    one_by_one(core, keys, options, started).await.map(Guards::complete)
}

/// Acquires the keys in their order, which is the same for all tasks. So one of several tasks with the same keys always succeeds.
async fn one_by_one(
    core: &Arc<Core>,
    keys: &[Key],
    options: &Arc<Options>,
    started: Mono,
) -> Result<Guards, LockError> {
    const SHORTEST_WAIT: Duration = Duration::from_millis(1);
    let (clock, mut options) = (core.shared.clock, options.clone());
    let give_up = options.end_of_wait(started);
    let mut guards = Guards::none();
    for key in keys {
        if give_up != Mono::NEVER {
            Arc::make_mut(&mut options).wait = Wait::For(give_up.since(clock.now()).max(SHORTEST_WAIT));
        }
        let next = tokio::select! {
            biased;
            (lease, _) = guards.first_lost() => Err(lease.0.lost_error()),
            next = acquire(core, key, &options, None) => next,
        };
        guards.push(next.map_err(|error| match error {
            LockError::Timeout { key, holder, .. } => {
                LockError::Timeout { key, waited: clock.now().since(started), holder }
            }
            error => error,
        })?);
    }
    guards.check().map(|()| guards)
}

/// The attempt to acquire all keys with one call.
struct InOneStep {
    core: Arc<Core>,
    requests: Vec<Request>,
    options: Arc<Options>,
    started: Mono,
    /// An attempt with these lease IDs has an unknown outcome.
    in_doubt: bool,
    /// Leases that were granted too late may not be released yet.
    late: bool,
}

impl InOneStep {
    fn new(core: &Arc<Core>, keys: &[Key], options: &Arc<Options>, started: Mono) -> Self {
        let request = |key: &Key| {
            let request =
                Request::new(key.clone(), LeaseId::fresh(), options.ttl, Intent::Try, options.owner.clone(), started);
            Request { mode: options.mode, ..request }
        };
        let requests = keys.iter().map(request).collect();
        InOneStep { core: core.clone(), requests, options: options.clone(), started, in_doubt: false, late: false }
    }

    /// Returns `None` if other holders have some of the keys, and the caller may wait.
    async fn run(&mut self, is_cancelled: impl Fn() -> bool) -> Result<Option<Guards>, LockError> {
        let (shared, give_up) = (self.core.shared.clone(), self.options.end_of_wait(self.started));
        for attempt in 1.. {
            let sent = shared.clock.now();
            let call = caught(async {
                shared.backend.extensions().acquire_all.ok_or_else(gone)?.try_acquire_all(&self.requests).await
            });
            let reply = tokio::select! {
                biased;
                reply = timeout(ANSWER_WAIT.min(give_up.since(sent)), call) => reply,
                () = shared.closes() => {
                    self.in_doubt = true;
                    return Err(LockError::ShutDown);
                }
            };
            let no_answer = || Err(BackendError::unknown("the store did not answer in time"));
            let error = match reply.map_or_else(|_| no_answer(), |reply| reply.and_then(|reply| reply)) {
                Ok(AcquireAllReply::Granted(grants)) if grants.len() == self.requests.len() => {
                    if let Some(guards) = self.accept(sent, self.in_doubt, grants.into_iter().map(Answer::Granted)) {
                        return Ok(Some(guards));
                    }
                    (self.requests.iter_mut()).for_each(|request| request.lease_id = LeaseId::fresh());
                    (self.in_doubt, self.late) = (false, true);
                    shared.check_open()?;
                    BackendError::transient("the grant arrived after its lease had ended: set a longer ttl")
                }
                Ok(AcquireAllReply::Granted(_)) => BackendError::fatal("not one grant for each lock"),
                Ok(AcquireAllReply::Busy(_)) if self.late && self.options.is_try() => {
                    BackendError::transient("a late grant is still being released: try again")
                }
                Ok(AcquireAllReply::Busy(busy)) => {
                    if !self.options.is_try() {
                        return Ok(None);
                    }
                    let (index, holder) =
                        busy.into_iter().next().map_or((0, None), |(index, busy)| (index, busy.holder));
                    let key = self.requests.get(index).unwrap_or(&self.requests[0]).key.clone();
                    return Err(LockError::Held { key, holder });
                }
                Err(error) => error,
            };
            self.in_doubt |= error.applied() == Applied::Unknown;
            if error.is_retryable() {
                shared.report(&self.requests[0].key, Report::CallFailed { call: "acquisition", error: error.clone() });
            }
            let is_enough = self.options.is_try() && attempt >= TRY_ATTEMPTS;
            let now = shared.clock.now();
            let is_over = now >= give_up || now.since(self.started) >= self.options.patience;
            if !error.is_retryable() || is_enough || is_over || is_cancelled() {
                return Err(error.into());
            }
            sleep(ERROR_PAUSES.pause(attempt)).await;
        }
        Ok(None)
    }

    /// Passes each answer to the engine. Returns `None` if a lock was not granted or was lost at once, and after a shutdown.
    fn accept(&self, sent: Mono, in_doubt: bool, answers: impl Iterator<Item = Answer>) -> Option<Guards> {
        let (mut guards, now) = (Guards::none(), self.core.shared.clock.now());
        for (request, answer) in self.requests.iter().zip(answers) {
            let attempt = Attempt { lease: request.lease_id, sent, answer, in_doubt };
            // A task that is not served leaves the queue here, and the engine withdraws its attempt.
            if let Enqueued::Ended(Acquired::Lock(hold)) =
                self.core.shared.enqueue(&request.key, &self.options, (self.started, now), None, Some(attempt))
            {
                guards.push(Guard::new(self.core.shared.clone(), hold));
            }
        }
        // A shutdown ends only the leases that the engine had at its start.
        let is_open = self.core.shared.check_open().is_ok();
        (is_open && guards.len() == self.requests.len() && guards.is_held()).then_some(guards)
    }

    /// Makes sure that no attempt in doubt is granted later.
    fn withdraw(&self) {
        let sent = self.core.shared.clock.now();
        drop(self.accept(sent, true, self.requests.iter().map(|_| Answer::Retry)));
    }
}
