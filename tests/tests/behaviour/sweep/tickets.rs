//! Each call of a ticket, beside a second bearer of that ticket, and a process that wants the lock.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use tasklock::{
    FencingToken, Lease, LockError, Locker, Ticket,
    locks::{ParkedLock, ReleaseOutcome},
};
use tokio::{
    join,
    time::{Instant, sleep},
};

use super::{Fault, rule, sweep};

const KEY: &str = "doc";
/// Longer than a lease, and than each fault.
const PARKED_FOR: Duration = Duration::from_secs(70);
const STEP: Duration = Duration::from_millis(700);

/// What the processes rely on.
#[derive(Default)]
struct Promises {
    /// A success has promised the lock until then, and no call has begun that may end the ticket.
    parked_until: Cell<Option<Instant>>,
    leases: RefCell<Vec<Lease>>,
    last_token: Cell<Option<FencingToken>>,
    violations: RefCell<Vec<String>>,
}

impl Promises {
    fn require(&self, holds: bool, text: &str) {
        self.violations.borrow_mut().extend(rule(holds, text).err());
    }

    fn granted(&self, lease: &Lease) {
        let token = Some(lease.fencing_token());
        self.require(self.last_token.replace(token) < token, "a token does not rise");
        self.require(!self.leases.borrow().iter().any(Lease::is_held), "two guards are valid");
        self.leases.borrow_mut().push(lease.clone());
    }

    fn is_promised(&self) -> bool {
        self.parked_until.get().is_some_and(|until| Instant::now() < until)
    }

    async fn parks(&self, call: impl Future<Output = Result<(), LockError>>) -> Result<(), LockError> {
        let before = Instant::now();
        let outcome = call.await;
        self.require(!self.is_promised() || !matches!(outcome, Err(LockError::TicketEnded { .. })), "a false loss");
        outcome.inspect(|()| self.parked_until.set(Some(before + PARKED_FOR)))
    }

    /// Runs the life of a ticket, with each call once.
    async fn life(&self, lock: &Locker, ticket: &Ticket) -> Result<ReleaseOutcome, LockError> {
        let guard = lock.acquire(KEY).await?;
        self.granted(&guard);
        self.parks(guard.park(ticket, "")).await?;
        let parked = lock.ticket(KEY, ticket).wait(PARKED_FOR);
        sleep(STEP).await;
        self.parks(parked.renew()).await?;
        sleep(STEP).await;
        self.parked_until.take();
        let guard = parked.resume().await?;
        self.granted(&guard);
        sleep(STEP).await;
        self.parks(guard.park()).await?;
        sleep(STEP).await;
        self.parked_until.take();
        parked.release().await
    }

    /// Returns when the lock is free for good.
    async fn compete(&self, lock: &Locker, is_over: &Cell<bool>) {
        loop {
            sleep(if is_over.get() { 4 * STEP } else { STEP / 2 }).await;
            let Some(guard) = lock.acquire_if_free(KEY).await.unwrap() else { continue };
            self.require(!self.is_promised(), "a parked lock is granted");
            self.granted(&guard);
            guard.release().await.unwrap();
            if is_over.get() {
                return;
            }
        }
    }

    /// Takes the lock up between the steps of the life.
    async fn bear(&self, parked: &ParkedLock) {
        for _ in 0..4 {
            sleep(STEP * 9 / 10).await;
            if let Ok(guard) = parked.resume().await {
                self.granted(&guard);
                sleep(STEP / 10).await;
                self.require(guard.park().await.is_ok(), "a healthy bearer loses the lock");
            }
        }
    }
}

/// Whether the fault must cost nothing but time.
fn is_brief(fault: &Fault) -> bool {
    matches!(fault, Fault::Lost | Fault::ReplyLost | Fault::Twice | Fault::Late(_))
}

#[test]
fn a_ticket_keeps_its_promises() {
    sweep(async |store, faulty| {
        let (promises, ticket, is_over) = (Promises::default(), Ticket::new(PARKED_FOR).unwrap(), Cell::new(false));
        let life = async {
            let outcome = faulty.network.live(promises.life(&faulty.lock, &ticket)).await;
            is_over.set(true);
            outcome
        };
        let (rival, bearer) = (store.healthy().lock, store.healthy().lock.ticket(KEY, &ticket));
        let (outcome, (), ()) = join!(life, promises.compete(&rival, &is_over), promises.bear(&bearer));
        let has_succeeded = matches!(outcome, Some(Ok(ReleaseOutcome::Released)));
        promises.require(has_succeeded || !faulty.network.has_only(is_brief), &format!("it ends with {outcome:?}"));
        let violations = promises.violations.into_inner();
        rule(violations.is_empty(), &violations.join(", "))
    });
}
