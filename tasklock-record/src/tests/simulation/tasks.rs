//! [`Task`]: calls the backend as core does, and may crash or pause at any step.

use std::{future::Future, num::NonZeroU32, sync::Arc, time::Duration};

use tasklock_core::{
    Ttl,
    backend::{
        AcquireReply, Applied, AsyncLock, BackendError, Claim, Clock, Grant, Intent, LeaseId, Mode, Mono, RenewReply,
        Request, StepResult, Validity, ValueStore,
    },
    inspect::Owner,
    keys::Key,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::network::{KEY, Network, SECOND, SKEW, World, chance, up_to};
use crate::{RecordLock, RecordOptions};

/// The value expires during the rest, so that the sweep can delete the record.
const KEEP: Duration = Duration::from_secs(600);

pub(super) fn client(world: &Arc<World>) -> RecordLock<Network> {
    RecordLock::new(Network(world.clone()), RecordOptions::new().clock_margin(SKEW).queue(chance(0.8)))
}

#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) world: &'a Arc<World>,
    pub(super) lock: &'a RecordLock<Network>,
}

impl Task<'_> {
    pub(super) async fn work(self, starts: [Instant; 2], length: Duration) {
        for start in starts {
            sleep_until(start + up_to(length / 8)).await;
            while Instant::now() < start + length {
                // A new client has observed nothing.
                let new = chance(0.3).then(|| client(self.world));
                let task = Task { lock: new.as_ref().unwrap_or(self.lock), ..self };
                if chance(0.1) {
                    task.read_the_value().await
                } else {
                    task.take_a_turn().await
                }
                sleep(up_to(SECOND / 2)).await;
            }
        }
    }

    /// With the store's time, one attempt is enough. Otherwise the client must observe each dead holder and waiter.
    pub(super) async fn take_the_abandoned_lock(self) {
        let request = request(Mode::Exclusive, Intent::Try);
        let attempts = if self.has_time() { 1 } else { 100 };
        for _ in 0..attempts {
            if let Ok(AcquireReply::Granted(_)) = self.lock.try_acquire(&request).await {
                return;
            }
            sleep(SECOND).await;
        }
        self.world.checks().require(false, "a dead holder keeps the lock");
    }

    fn has_time(self) -> bool {
        self.world.store.table().has_time
    }

    async fn take_a_turn(self) {
        let permit = Mode::Permit { of: NonZeroU32::new(2).unwrap() };
        let mode = [Mode::Exclusive, Mode::Exclusive, Mode::Exclusive, Mode::Shared, permit][fastrand::usize(..5)];
        let request = request(mode, if chance(0.5) { Intent::Try } else { Intent::Wait });
        let mut claim = Claim::of(&request);
        if let Some(grant) = self.acquire(&request, &mut claim).await {
            self.hold(&grant, &mut claim).await;
            if chance(0.1) {
                return; // a crash, or a task that holds until its deadline
            }
        } else if chance(0.05) {
            return;
        }
        self.world.checks().ended(claim.lease_id);
        while limited(self.lock.release(&claim)).await.is_err() {}
        let table = self.world.store.table();
        self.world.checks().released(claim.lease_id, table.records.get(KEY));
    }

    async fn acquire(self, request: &Request, claim: &mut Claim) -> Option<Grant> {
        for _ in 0..fastrand::u32(1..6) {
            match limited(self.lock.try_acquire(request)).await {
                Ok(AcquireReply::Granted(grant)) if deadline(grant.validity) > now() => return Some(grant),
                Ok(_) if request.intent == Intent::Try => return None,
                Ok(_) => sleep(up_to(SECOND / 2)).await,
                Err(error) => {
                    claim.in_doubt |= error.applied() == Applied::Unknown;
                    if chance(0.4) {
                        // The process is paused during the whole rest, and then repeats its attempt.
                        sleep_until(self.world.dawn + up_to(SECOND)).await;
                    }
                }
            }
        }
        None
    }

    async fn hold(self, grant: &Grant, claim: &mut Claim) {
        let id = claim.lease_id;
        let token = grant.token.unwrap().get();
        let mut until = deadline(grant.validity);
        self.world.checks().granted(id, claim.mode, token, until, now());
        for _ in 0..[0, 0, 1, 4][fastrand::usize(..4)] {
            sleep(until.since(now()).mul_f64(if chance(0.5) { 0.3 } else { 0.7 })).await;
            claim.reserve = NonZeroU32::new(fastrand::u32(0..3));
            if claim.mode == Mode::Exclusive && chance(0.1) {
                claim.mode = Mode::Shared;
                self.world.checks().renewed(id, claim.mode, until);
            }
            let renewed = limited(self.renew(claim, token)).await;
            let mut checks = self.world.checks();
            match renewed {
                _ if now() >= until => return,
                Ok(RenewReply::Held { validity, reserved, .. }) => {
                    until = deadline(validity);
                    checks.renewed(id, claim.mode, until);
                    if let Some(reserved) = reserved.filter(|_| claim.mode == Mode::Exclusive) {
                        checks.used_token(claim.mode, reserved.first.get() + u64::from(reserved.count.get()) - 1);
                    }
                }
                Ok(_) => checks.require(false, "a lease has ended before its deadline"),
                Err(_) => {}
            }
        }
    }

    /// An exclusive holder may also store its token as the value.
    async fn renew(self, claim: &Claim, token: u64) -> StepResult<RenewReply> {
        if claim.mode != Mode::Exclusive || chance(0.5) {
            return self.lock.renew(std::slice::from_ref(claim)).await.remove(0);
        }
        let text = token.to_string();
        let kept_until = now().after(KEEP);
        let renewed = self.lock.update(claim, &text, Ttl::For(KEEP)).await?;
        if renewed != RenewReply::NotHeld {
            let mut checks = self.world.checks();
            checks.value = checks.value.max(Some((token, kept_until)));
        }
        Ok(renewed)
    }

    async fn read_the_value(self) {
        let known = self.world.checks().value.filter(|(_, kept_until)| now() < *kept_until);
        if let Ok(read) = limited(self.lock.value(&Key::new(KEY).unwrap())).await {
            let is_current = read.map(|text| text.parse().unwrap()) >= known.map(|(token, _)| token);
            self.world.checks().require(is_current, "a read of the value is stale");
        }
    }
}

fn request(mode: Mode, intent: Intent) -> Request {
    let key = Key::new(KEY).unwrap();
    let ttl = Ttl::For(SECOND / 2 + up_to(2 * SECOND));
    let mut request = Request::new(key, LeaseId::fresh(), ttl, intent, Owner::this_process(), now());
    request.mode = mode;
    request
}

/// Drops a call that takes long, as core does.
async fn limited<T>(call: impl Future<Output = StepResult<T>>) -> StepResult<T> {
    let limit = if chance(0.05) { up_to(SECOND / 4) } else { 2 * SECOND };
    timeout(limit, call).await.unwrap_or_else(|_| Err(BackendError::unknown("dropped")))
}

fn deadline(validity: Validity) -> Mono {
    let Validity::Until(until) = validity else { panic!("a lease without an end") };
    until
}

fn now() -> Mono {
    Clock::current().now()
}
