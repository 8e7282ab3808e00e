//! Acquires several keys: all of them, or none.

use std::{iter::repeat, pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::{sync::oneshot, time::sleep};

use crate::{
    backend::{AcquireAllReply, Busy, Grant, Intent, Request, StepResult, erased::gone},
    driver::{
        admission::Admitted,
        diagnosis::Symptom,
        mailbox::Acquired,
        questions::QueueLimit,
        shutdown::InBackground,
        store::{caught, failure},
        waiting::{Enqueued, FirstAttempt, Source, Wanted},
    },
    engine::{
        AcquireError, Answer, Failure,
        several::{Attempts, Need, Next, Tried},
    },
    error::{backend_error::BackendError, lock_error::LockError},
    locker::{acquire::acquire, current, guards::Guards, lease::Lease, locker::Locker},
    model::key::name::Key,
    policy::{
        options::{Options, Wait},
        part::{Millis, Part},
        retry::ERROR_BACKOFF,
        time_limits::{CallTimer, has_mostly_queued},
    },
    report::reporter::Report,
    runtime::{call_context::Priority, clock::Mono},
};

/// Acquires all of `keys`, which are sorted and without duplicates, or none of them.
pub(crate) async fn acquire_all(locker: &Locker, keys: &[Key], options: &Arc<Options>) -> Result<Guards, LockError> {
    let driver = locker.driver();
    let call = current::of_caller(driver, Part::default());
    driver.check_open_for(call)?;
    let is_lent = |key: &Key| current::lender(driver, key, options.mode).is_some();
    let would_wait =
        |key: &&Key| !options.is_try() && !is_lent(key) && current::would_wait_for_itself(driver, key, options);
    if let Some(key) = keys.iter().find(would_wait) {
        return Err(LockError::WouldDeadlock { key: key.clone() });
    }
    let started = driver.now();
    let mut part = Part::default();
    let fits_one_step =
        driver.backend().extensions().acquire_all.is_some_and(|power| (2..=power.most()).contains(&keys.len()));
    // A call that may wait skips the atomic step if a key is in use in this process, because it would overtake the
    // local waiters.
    if fits_one_step && !keys.iter().any(is_lent) && (options.is_try() || !keys.iter().any(|key| driver.is_in_use(key)))
    {
        let releases = driver.releases_before_try(keys, options);
        let mut outcome = InOneStep::new(locker, keys, options, started).spawn().await;
        if let (Err(LockError::Held { .. }), Some(releases)) = (&outcome, releases) {
            driver.until_released(keys, releases).await;
            outcome = InOneStep::new(locker, keys, options, driver.now()).spawn().await;
        }
        let end_of_wait = if options.is_try() { started } else { options.end_of_wait(started) };
        match outcome {
            Ok(Some(guards)) => return driver.check_open_for(call).map(|()| guards.complete()),
            // Single acquisitions outlast a quarantine.
            Err(error) if driver.is_due_to_quarantine(&error, options.patience) && driver.now() < end_of_wait => {
                part.is_begun = true
            }
            Err(error) if !(options.take_over && error.has_overdue_holder()) => return Err(error),
            _ => part.is_begun = true,
        }
    }
    let mut guards = Guards::none();
    let Err(error) = one_by_one(locker, keys, options.clone(), part, started, &mut guards).await else {
        return Ok(guards.complete());
    };
    if error.is_contended() {
        // A script exits after this error, and releases in the background would end with its runtime.
        let holds: Vec<_> = guards.iter().map(|guard| guard.lease().0.clone()).collect();
        drop(guards);
        driver.until_cleaned_up(&holds).await;
    }
    Err(error)
}

/// Acquires the keys one at a time, in sorted order, and adds them to `guards`. All tasks use this order, so they
/// cannot deadlock with each other.
async fn one_by_one(
    locker: &Locker,
    keys: &[Key],
    mut options: Arc<Options>,
    mut part: Part,
    started: Mono,
    guards: &mut Guards,
) -> Result<(), LockError> {
    const SHORTEST_WAIT: Duration = Duration::from_millis(1);
    let driver = locker.driver();
    let give_up = options.end_of_wait(started);
    let mut losses = FuturesUnordered::new();
    let loss = async |lease: Lease| {
        lease.lost().await;
        lease.0.lost_error()
    };
    let mut first_max_hold = Mono::NEVER;
    for key in keys {
        let begun = driver.now();
        if give_up != Mono::NEVER {
            let options = Arc::make_mut(&mut options);
            options.wait = Wait::For(give_up.since(begun).max(SHORTEST_WAIT));
            options.wait_spent = begun.since(started);
        }
        part.max_hold_left = (first_max_hold != Mono::NEVER).then(|| Millis::nearest(first_max_hold.since(begun)));
        let next = tokio::select! {
            biased;
            Some(error) = losses.next() => Err(error),
            next = acquire(locker, key, &options, part, None) => next,
        };
        let guard = next.map_err(|error| match error {
            LockError::Timeout { key, holder, .. } => {
                LockError::Timeout { key, waited: driver.now().since(started), holder }
            }
            error => error,
        })?;
        losses.push(loss(guard.lease().clone()));
        first_max_hold = first_max_hold.min(guard.lease().0.max_until());
        guards.push(guard);
        part.is_begun = true;
        // If leases are not renewed, the expiry of an earlier key ends the call, so the next wait cannot deadlock.
        part.can_end_without_key = options.expires();
    }
    guards.check()
}

type Outcome = Result<Option<Guards>, LockError>;

/// Acquires all keys with one call. [`Attempts`] decides when to repeat the call.
struct InOneStep {
    locker: Locker,
    requests: Vec<Request>,
    options: Arc<Options>,
    started: Mono,
    attempts: Attempts,
}

impl InOneStep {
    fn new(locker: &Locker, keys: &[Key], options: &Arc<Options>, started: Mono) -> Self {
        let request = |key: &Key| {
            let request = Request::new(
                key.clone(),
                locker.driver().new_id(),
                options.ttl,
                Intent::Try,
                options.owner.clone(),
                started,
            );
            Request { mode: options.mode, ..request }
        };
        let requests = keys.iter().map(request).collect();
        let attempts = Attempts::new(options.clone(), started);
        InOneStep { locker: locker.clone(), requests, options: options.clone(), started, attempts }
    }

    /// Runs the attempts in a task. If the caller drops the returned future, that task goes on, and its guards release
    /// the locks.
    fn spawn(self) -> impl Future<Output = Outcome> + Send {
        let runtime = self.locker.driver().runtime().clone();
        let in_background = InBackground::new(self.locker.driver());
        let (mut reply, guards) = oneshot::channel();
        runtime.spawn(async move {
            let outcome = self.run(&mut reply).await;
            drop(reply.send(outcome));
            drop(in_background);
        });
        async { guards.await.unwrap_or(Err(LockError::ShutDown)) }
    }

    /// Makes attempts until the outcome is final. Returns `None` if some keys are held, and the caller should wait for
    /// them one by one.
    async fn run(mut self, caller: &mut oneshot::Sender<Outcome>) -> Outcome {
        let driver = self.locker.driver().clone();
        let mut priority = Priority::New;
        let mut last_error = None;
        loop {
            let mut guards = Guards::none();
            let mut busy = Vec::new();
            let mut failed_confirmation = None;
            let admitted = self.admission(priority, caller).await?;
            let sent = driver.now();
            let mut reply = self.call(priority, sent).await;
            let is_unanswered = reply.as_ref().is_err_and(BackendError::is_own_timeout);
            if is_unanswered && priority == Priority::New {
                match self.diagnose_end_of_wait(sent) {
                    Some(cause) if cause.is_own_timeout() => reply = Err(cause),
                    Some(cause) => {
                        // Delays in this process used up the wait, so the store is not to blame. It may still grant the
                        // attempt.
                        self.attempts.attempt_ended(driver.now(), Tried::Failed(Failure::Unknown), Need::Cancelled);
                        self.withdraw();
                        return Err(cause.into());
                    }
                    None => {}
                }
            }
            driver.note_end(priority, sent, reply.as_ref().err());
            drop(admitted);
            priority = Priority::Begun;
            let (tried, error) = match reply {
                Ok(AcquireAllReply::Granted(grants)) => {
                    (guards, failed_confirmation) = self.accept(sent, grants).await;
                    let all_held = guards.len() == self.requests.len() && guards.is_held();
                    (Tried::Granted { all_held }, None)
                }
                Ok(AcquireAllReply::Busy(keys)) => {
                    busy = keys;
                    (Tried::Busy, None)
                }
                Err(error) => (Tried::Failed(failure(&error)), Some(error)),
            };
            if let Some(error) = error.clone().filter(|_| driver.check_open().is_ok()) {
                driver.report(&self.requests[0].key, Report::StoreFailed { operation: "acquisition", error });
            }
            last_error = error.or(failed_confirmation).map(|error| error.or_cause_of(last_error));
            let error = || match (last_error.clone(), tried) {
                (Some(error), _) => error,
                (None, Tried::Busy) => BackendError::transient("a late grant is still being released: try again"),
                (None, _) => BackendError::transient("the grant arrived after its lease had expired: set a longer ttl"),
            };
            let need = match driver.check_open() {
                Err(_) => Need::ShutDown,
                Ok(()) if caller.is_closed() => Need::Cancelled,
                Ok(()) => Need::Waits,
            };
            let next = self.attempts.attempt_ended(driver.now(), tried, need);
            if let Next::OneByOne { withdraw: true } | Next::Fail { withdraw: true, .. } = next {
                self.withdraw();
            }
            if let Next::Repeat { .. }
            | Next::Fail { error: AcquireError::Store(Failure::Refused | Failure::Unknown), .. } = next
            {
                driver.report(&self.requests[0].key, Report::CallFailed { call: "acquisition", error: error() });
            }
            match next {
                Next::Keep => return Ok(Some(guards)),
                Next::OneByOne { .. } => return Ok(None),
                Next::Fail { error: AcquireError::Held, .. } => return Err(self.held(busy)),
                Next::Fail { error: AcquireError::ShutDown, .. } => return Err(LockError::ShutDown),
                Next::Fail { .. } => return Err(error().into()),
                Next::Repeat { failures, new_lease_ids } => {
                    drop(guards);
                    if new_lease_ids {
                        self.requests.iter_mut().for_each(|request| request.lease_id = self.locker.driver().new_id());
                    }
                    sleep(ERROR_BACKOFF.backoff(failures)).await;
                }
            }
        }
    }

    /// Finds the cause if the caller's `wait` ran out during the first attempt, which began at `sent`.
    fn diagnose_end_of_wait(&self, sent: Mono) -> Option<BackendError> {
        let driver = self.locker.driver();
        let now = driver.now();
        if now < self.options.end_of_wait(self.started) {
            return None;
        }
        let symptom = if has_mostly_queued(self.started, sent, now) { Symptom::Queued } else { Symptom::Unanswered };
        driver.diagnose(&self.requests[0].key, symptom, self.started)
    }

    async fn admission(
        &mut self,
        priority: Priority,
        caller: &mut oneshot::Sender<Outcome>,
    ) -> Result<Admitted, LockError> {
        let driver = self.locker.driver();
        let end = self.options.end_of_queueing(self.started);
        let limit = QueueLimit { end, patience: self.options.patience, outlasts_shutdown: false };
        let admitted = tokio::select! {
            biased;
            admitted = driver.admit(priority, limit) => admitted,
            // No caller receives this error.
            () = caller.closed() => Err(LockError::ShutDown),
            () = driver.closes() => Err(LockError::ShutDown),
        };
        if admitted.is_err() && self.attempts.in_doubt() {
            self.withdraw();
        }
        if priority == Priority::New {
            self.attempts.admitted(driver.now());
        }
        admitted
    }

    async fn call(&self, priority: Priority, now: Mono) -> StepResult<AcquireAllReply> {
        let driver = self.locker.driver();
        let timer = CallTimer::new(priority, self.attempts.time_limit(now));
        let timer = timer.with_ttl(self.options.ttl).retry_if(self.attempts.in_doubt());
        let call = caught(async {
            driver.backend().extensions().acquire_all.ok_or_else(gone)?.try_acquire_all(&self.requests).await
        });
        let call = pin!(call);
        let reply = tokio::select! {
            biased;
            reply = driver.timed(timer, now, call, |_| {}) => reply.ok(),
            () = driver.closes() => None,
        };
        match reply.ok_or_else(|| BackendError::own_timeout("the store did not answer in time"))??? {
            AcquireAllReply::Granted(grants) if grants.len() != self.requests.len() => {
                Err(BackendError::fatal("the backend did not return one grant per lock"))
            }
            reply => Ok(reply),
        }
    }

    /// Passes each grant to the engine, and returns the guards of the keys that the task has got. Also returns the
    /// store's error if a confirmation has failed.
    async fn accept(&self, sent: Mono, grants: Vec<Grant>) -> (Guards, Option<BackendError>) {
        // Wait for confirmations, but never for a held key: the task would hold the other keys out of order, and could
        // deadlock.
        let confirms = grants.iter().any(|grant| grant.provisional);
        let part = Part { tries: confirms, ..Part::default() };
        let answers = grants.into_iter().map(Answer::Granted);
        let guard = async |enqueued| {
            let acquired = match enqueued {
                Enqueued::Ended(acquired) => acquired,
                Enqueued::Waiting(waiting) if confirms => waiting.await,
                Enqueued::Waiting(_) => return None,
            };
            match acquired {
                Acquired::Lock(hold) => Some(Ok(self.locker.guard(hold))),
                Acquired::Failed(error) => Some(Err(*error)),
                Acquired::TakenBack => None,
            }
        };
        let enqueued = self.to_engine(part, sent, answers);
        let mut guards = Guards::none();
        let mut failed_confirmation = None;
        for outcome in join_all(enqueued.into_iter().map(guard)).await.into_iter().flatten() {
            match outcome {
                Ok(guard) => guards.push(guard),
                Err(LockError::Backend(error)) => failed_confirmation = Some(error),
                Err(_) => {}
            }
        }
        (guards, failed_confirmation)
    }

    /// Makes sure that no attempt in doubt is granted later. Enqueues a waiter for each key and drops it at once, which
    /// makes the engine withdraw its lease ID.
    fn withdraw(&self) {
        drop(self.to_engine(Part::default(), self.locker.driver().now(), repeat(Answer::Retry)));
    }

    fn to_engine(&self, part: Part, sent: Mono, answers: impl Iterator<Item = Answer>) -> Vec<Enqueued<'_>> {
        let driver = self.locker.driver();
        let in_doubt = self.attempts.in_doubt();
        let now = driver.now();
        let enqueue = |(request, answer): (&Request, Answer)| {
            let attempt = FirstAttempt { lease: request.lease_id, sent, answer, in_doubt, source: Source::SeveralKeys };
            let wanted = Wanted { key: &request.key, options: &self.options, part, since: self.started };
            driver.enqueue(wanted, now, None, Some(attempt))
        };
        self.requests.iter().zip(answers).map(enqueue).collect()
    }

    /// The error for the first key that another holder has.
    fn held(&self, busy: Vec<(usize, Busy)>) -> LockError {
        let (index, holder) = busy.into_iter().next().map_or((0, None), |(index, busy)| (index, busy.holder));
        LockError::Held { key: self.requests.get(index).unwrap_or(&self.requests[0]).key.clone(), holder }
    }
}
