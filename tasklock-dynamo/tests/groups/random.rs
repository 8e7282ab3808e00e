//! Clients in random order, with lost, late and repeated writes, deaths, breaks and purges.

use std::{slice, time::Duration};

use tasklock_core::backend::{
    AcquireReply, AsyncLock as _, Claim, Clock, Intent, Mode, Mono, RenewReply, Request, Revoke as _, StepResult,
    Validity,
};
use tasklock_core::{FencingToken, testing::seeds};
use tasklock_dynamo::DynamoLock;
use tokio::time::sleep;

use crate::{
    clocks::Clocks,
    table::{Dice, Fault, PERMIT, Table, request, seconds},
};

const SEEDS: u64 = 2;
const STEPS: usize = 600;

struct Client {
    backend: DynamoLock,
    request: Request,
    /// The token of the grant, and the time until which the client relies on it.
    lease: Option<(u64, Mono)>,
}

struct World {
    seed: u64,
    dice: Dice,
    table: Table,
    clients: Vec<Client>,
    highest_token: u64,
    /// The grants and renewals beside another holder.
    shared: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let table = Table::new();
        let backend = |number| match number {
            0..4 => table.client(),
            // These clients use stamps. Their clocks are an hour behind, right, and an hour ahead.
            _ => table.process(Clocks { client: (number - 5) * 3_600, ..Clocks::RIGHT }),
        };
        let client =
            |number| Client { backend: backend(number), request: request(Mode::Exclusive, seconds(4)), lease: None };
        let clients = (0..7).map(client).collect();
        World { seed, dice: Dice::new(seed), table, clients, highest_token: 0, shared: 0 }
    }

    async fn step(&mut self) {
        sleep(Duration::from_millis([0, 0, 100, 400, 1_500][self.dice.below(5)])).await;
        let late = self.table.network().late.len();
        if late > 0 && self.dice.below(8) < late {
            let index = self.dice.below(late);
            self.table.deliver(index);
        }
        let index = self.dice.below(self.clients.len());
        let fault = self.dice.below(16);
        match self.dice.below(60) {
            0 => return self.break_lock(index).await,
            1..6 if late == 0 && self.table.item().get("own").is_none() => return self.table.purge(),
            _ => {}
        }
        self.table.network().next = [Fault::LoseReply, Fault::Delay, Fault::Repeat, Fault::Repeat].get(fault).copied();
        match (self.clients[index].lease, self.dice.below(12)) {
            (None, 0) | (Some(_), 0..4) => self.release(index).await,
            (None, _) => self.acquire(index).await,
            // The task dies, and its process keeps what it has observed.
            (Some(_), 4) => self.begin_anew(index),
            (Some(_), 5 | 6) => {
                let request = &mut self.clients[index].request;
                if request.mode == Mode::Exclusive {
                    request.mode = Mode::Shared;
                }
                self.renew(index).await;
            }
            (Some(_), _) => self.renew(index).await,
        }
        self.table.network().next = None;
    }

    fn begin_anew(&mut self, index: usize) {
        // Each world prefers one kind of group, so that groups grow.
        let usual = [Mode::Shared, PERMIT][self.seed as usize % 2];
        let mode = [Mode::Exclusive, Mode::Shared, PERMIT, usual, usual, usual, usual, usual][self.dice.below(8)];
        let ttl = seconds([2, 4, 4, 12][self.dice.below(4)]);
        let client = &mut self.clients[index];
        (client.request, client.lease) = (request(mode, ttl), None);
    }

    async fn acquire(&mut self, index: usize) {
        let polls = self.dice.below(2) == 0;
        let Client { backend, request, .. } = &mut self.clients[index];
        // The mark of a waiting writer ends by the wall clock, which does not follow paused time.
        request.intent =
            if polls && request.mode != Mode::Exclusive { Intent::Poll { attempt: 1 } } else { Intent::Try };
        let Some(AcquireReply::Granted(grant)) = answer(backend.try_acquire(request).await) else { return };
        let (token, Validity::Until(until)) = (grant.token.unwrap().get(), grant.validity) else { panic!() };
        if grant.provisional {
            return self.clients[index].lease = Some((token, Mono::from_nanos(0)));
        }
        assert!(token > self.highest_token, "violation in world {}: a token has fallen", self.seed);
        self.highest_token = token;
        self.rely(index, token, until);
    }

    async fn renew(&mut self, index: usize) {
        let Client { backend, request, lease: Some((token, _)) } = &self.clients[index] else { return };
        let token = *token;
        let until = request.until(Clock::current().now());
        let mut claim = Claim::of(request);
        claim.token = Some(FencingToken::new(token));
        match answer(backend.renew(slice::from_ref(&claim)).await.remove(0)) {
            Some(RenewReply::Held { token: now, .. }) if now.is_none_or(|now| now.get() == token) => {}
            Some(_) => {
                assert!(!self.clients[index].relies(), "violation in world {}: a lease was lost early", self.seed);
                return self.release(index).await;
            }
            None => return,
        }
        self.rely(index, token, until);
    }

    async fn release(&mut self, index: usize) {
        let Client { backend, request, lease } = &self.clients[index];
        let mut claim = Claim::of(request);
        claim.in_doubt = lease.is_none();
        answer(backend.release(&claim).await);
        self.begin_anew(index);
    }

    /// The former holders rely on their leases again if a renewal succeeds.
    async fn break_lock(&mut self, index: usize) {
        let Client { backend, request, .. } = &self.clients[index];
        backend.revoke(&request.key, None).await.unwrap();
        self.clients.iter_mut().flat_map(|client| &mut client.lease).for_each(|lease| lease.1 = Mono::from_nanos(0));
    }

    fn rely(&mut self, index: usize, token: u64, until: Mono) {
        self.clients[index].lease = Some((token, until));
        let holders: Vec<_> =
            self.clients.iter().filter(|client| client.relies()).map(|client| client.request.mode).collect();
        let is_allowed = match holders[..] {
            [_] | [PERMIT, PERMIT] => true,
            _ => holders.iter().all(|mode| *mode == Mode::Shared),
        };
        assert!(is_allowed, "violation in world {}: {holders:?} hold the lock", self.seed);
        self.shared += usize::from(holders.len() > 1);
    }
}

impl Client {
    fn relies(&self) -> bool {
        self.lease.is_some_and(|(_, until)| Clock::current().now() < until)
    }
}

/// Returns `None` if the reply is lost.
fn answer<T>(reply: StepResult<T>) -> Option<T> {
    reply.inspect_err(|error| assert!(error.is_retryable(), "violation: {error}")).ok()
}

#[tokio::test(start_paused = true)]
async fn no_holders_conflict_and_no_token_falls() {
    let mut shared = 0;
    for seed in seeds(SEEDS) {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step().await;
        }
        shared += world.shared;
    }
    assert!(shared >= 50, "the worlds are too quiet: {shared}");
}
