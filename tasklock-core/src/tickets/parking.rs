//! [`Parking`]: transfers the lock of a guard to a ticket.

use std::time::Duration;

use tokio::sync::oneshot;

use super::{
    calls::{Calls, check_store},
    ticket::{State, Ticket},
};
use crate::{
    backend::{Claim, Request, TransferReply},
    driver::{in_transit::TransitMark, shutdown::InBackground},
    error::lock_error::{InvalidOption, LockError},
    locker::{guard::Guard, lease::Lease},
    model::holder::Owner,
    report::reporter::Report,
    runtime::{clock::Mono, workers::share_woken_task},
};

const LONGEST_MESSAGE: usize = 200;

impl Guard {
    /// Leaves the lock taken under a new [`Ticket`], even if this process ends.
    /// [`Locker::ticket`](crate::Locker::ticket) finds it again.
    ///
    /// After a success, no other holder gets the lock for the ttl of the ticket, counted from before this call. Waiters
    /// and operators see `message` as the name of the holder; an empty message leaves the name unchanged. The options
    /// `min_hold` and `max_hold` no longer apply. An [`Observer`](crate::Observer) sees a release, or a loss if this
    /// call finds that the lock was lost.
    ///
    /// # Errors
    ///
    /// After an error, tasklock releases the lock.
    ///
    /// | error | cause |
    /// |---|---|
    /// | [`LockError::Lost`] | the lock is no longer held |
    /// | [`LockError::Unsupported`] | the store has no tickets, or this is not the only guard of an exclusive lock |
    /// | [`LockError::InvalidOption`] | `message` is longer than 200 bytes |
    /// | [`LockError::Backend`] | the store failed for longer than `patience`; the lock may be parked anyway, so release the ticket |
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped after its first poll, the lock is parked in the background.
    pub async fn park(self, ticket: &Ticket, message: impl Into<String> + Send) -> Result<(), LockError> {
        let message = message.into();
        check_store(self.driver(), ticket)?;
        if message.len() > LONGEST_MESSAGE {
            let limit = format!("the message of a parked lock must be at most {LONGEST_MESSAGE} bytes long");
            return Err(InvalidOption::new("message", format_args!("{} bytes", message.len()), limit).into());
        }
        self.check()?;
        let process = self.lease().0.owner();
        let owner = ticket.owner(State::Parked, if message.is_empty() { process.name() } else { &message }, process);
        Parking::of(self, ticket, owner, Occasion::First)?.start().await
    }
}

/// Whether the lock is parked for the first time. This decides what happens to the old lease if parking fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// The lock has no ticket yet, so a failure releases it.
    First,
    /// The lock was resumed. Other processes rely on the ticket, so a failure leaves it taken, and retries continue
    /// while the lease lasts.
    Again,
}

/// The pending transfer of a lease to a ticket. The engine no longer tracks this lease.
pub(super) struct Parking {
    /// The disowned guard, which still keeps the locker running.
    guard: Guard,
    ticket: Ticket,
    from: Claim,
    to: Request,
    occasion: Occasion,
    calls: Calls,
    _in_transit: TransitMark,
    _in_background: InBackground,
}

impl Parking {
    /// Takes the lease from the guard. From now on, no task of this process relies on the lease, or gets it by a
    /// hand-off.
    pub(super) fn of(mut guard: Guard, ticket: &Ticket, owner: Owner, occasion: Occasion) -> Result<Self, LockError> {
        // Register the background work before disowning the guard, so that a shutdown always finds one of the two.
        let in_background = InBackground::new(guard.driver());
        let from = guard.disown()?;
        let calls = Calls::of_holder(guard.driver(), guard.lease().0.patience());
        let to = calls.successor(&from.key, owner, ticket.ttl());
        let in_transit = guard.driver().transfers.mark(&from.key);
        guard.lease().0.set_cleanup(&in_transit);
        Ok(Parking {
            guard,
            ticket: ticket.clone(),
            from,
            to,
            occasion,
            calls,
            _in_transit: in_transit,
            _in_background: in_background,
        })
    }

    /// Raises the time for which calls to a failing store are retried to at least `patience`.
    pub(super) fn with_patience(mut self, patience: Duration) -> Self {
        self.calls.patience = self.calls.patience.max(patience);
        self
    }

    /// Parks in a task of its own. The future returns the outcome, and may be dropped.
    pub(super) fn start(self) -> impl Future<Output = Result<(), LockError>> + Send + use<> {
        let runtime = self.guard.driver().runtime().clone();
        let (caller, outcome) = oneshot::channel();
        runtime.spawn(self.run(caller));
        // Let other workers run the new task, because user code often blocks this thread after dropping a guard.
        share_woken_task(&runtime);
        async { outcome.await.unwrap_or(Err(LockError::ShutDown)) }
    }

    async fn run(mut self, caller: oneshot::Sender<Result<(), LockError>>) {
        let mut outcome = self.park().await;
        let store_fails = matches!(&outcome, Err(LockError::Backend(error)) if error.is_retryable());
        let tries_again = store_fails && self.occasion == Occasion::Again;
        // Notify observers before the caller, as a release does.
        if !tries_again {
            self.report(&outcome);
        }
        let is_delivered = caller.send(outcome.clone()).is_ok();
        self.calls.patience = self.deadline().since(self.guard.driver().now());
        if tries_again {
            outcome = self.park().await;
            self.report(&outcome);
        }
        if let (Err(error), true) = (&outcome, tries_again || !is_delivered) {
            self.warn(error);
        }
        // After a success, the release only withdraws an attempt of the old lease ID that may still arrive.
        let needs_release = self.occasion == Occasion::First && (outcome.is_err() || self.from.in_doubt);
        if needs_release && let Err(LockError::Backend(error)) = self.calls.release(&self.from).await {
            self.guard.driver().report(&self.from.key, Report::NotReleased { error });
        }
    }

    async fn park(&mut self) -> Result<(), LockError> {
        if self.calls.transfer(&self.from, &self.to).await? != TransferReply::NotHeld {
            return Ok(());
        }
        // A call without a reply may have parked the lock, and another process may have used the ticket since.
        if self.calls.in_doubt && self.calls.find(&self.from.key, &self.ticket).await?.is_some() {
            return Ok(());
        }
        Err(self.lost())
    }

    fn report(&self, outcome: &Result<(), LockError>) {
        self.guard.driver().report_transfer(&self.guard.lease().0, outcome);
    }

    fn deadline(&self) -> Mono {
        self.guard.lease().0.deadline()
    }

    fn lost(&self) -> LockError {
        let Lease(hold) = self.guard.lease();
        match hold.lost_error() {
            LockError::Lost { key, token, .. } if hold.is_before_deadline() => {
                LockError::Lost { key, token, reason: self.guard.driver().reason_if_gone(), cause: None }
            }
            error => error,
        }
    }

    fn warn(&self, error: &LockError) {
        // Log only the reason of a loss: the full message contains the key, which the log may have to hide.
        let cause = if let LockError::Lost { reason, .. } = error { reason.to_string() } else { error.to_string() };
        let text = format!("not parked, so its ticket may have ended: {cause}");
        self.guard.driver().report(&self.from.key, Report::Job { text, level: tracing::Level::WARN });
    }
}
