//! Members of pools: acquisition, renewal, release, and changes of the pool.

use std::sync::Arc;

use redis::Value;
use tasklock_core::{
    FencingToken,
    backend::{
        BackendError, BoxFuture, Claim, LeaseId, Mode, Mono, Page, PoolChange, PoolStore, ReleaseReply, RenewReply,
        Request, StepResult,
    },
    inspect::{Health, Holder, LockState, Owner},
    keys::Key,
};

use crate::{
    backend::lock::{RedisLock, first_ttl, millis},
    error::rights,
    layout::{keys::slot_of, records::Record},
    protocol::{
        pools::{MAX_MEMBERS, PoolStep, encode_choice, parse_acquisition},
        reply::text,
        step::{AttemptKind, LockAnswer},
    },
};

/// Maximum number of renewals in one call.
const MAX_RENEWALS: usize = 64;

impl RedisLock {
    /// Sends one request for a member of a pool.
    pub(crate) async fn request_member(&self, attempt: AttemptKind, request: &Request) -> StepResult<LockAnswer> {
        let holder = self.client.member(request.lease_id).to_string();
        let ttl = millis(first_ttl(request.ttl)).to_string();
        let choice = encode_choice(&request.choice)?;
        let names = self.names_of(&request.owner);
        let arguments = [holder.as_str(), &ttl, &choice, &names];
        let answer = self.call_pool(&request.key, attempt.name(), &arguments).await?;
        parse_acquisition(&answer).ok_or_else(unexpected_answer)
    }

    /// Renews locks and members of pools.
    pub(crate) async fn renew_locks_and_members(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let (members, locks): (Vec<Claim>, Vec<Claim>) =
            claims.iter().cloned().partition(|claim| claim.mode == Mode::Member);
        // Renew locks and members concurrently, because they may be on different servers.
        let renew_locks = async { if locks.is_empty() { Vec::new() } else { self.renew_locks(&locks).await } };
        let (of_locks, of_members) = tokio::join!(renew_locks, self.renew_members(&members));
        let mut of_locks = of_locks.into_iter();
        let mut of_members = of_members.into_iter();
        let next_reply = |claim: &Claim| {
            let reply = if claim.mode == Mode::Member { of_members.next() } else { of_locks.next() };
            reply.unwrap_or_else(|| Err(unexpected_answer()))
        };
        claims.iter().map(next_reply).collect()
    }

    pub(crate) async fn release_member(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        let name = if claim.in_doubt { "withdraw" } else { "leave" };
        let step = self.new_pool_step(&claim.key, name, vec![self.client.member(claim.lease_id).to_string()]);
        let answer = self.releases.send(claim, step.slot, self.nodes.call(&step)).await?;
        Ok(ReleaseReply::of(claim, token_in(&answer)?.map(FencingToken::new)))
    }

    /// Renews these members, and returns the replies in order. Consecutive members of one pool share calls. The calls
    /// run in parallel.
    async fn renew_members(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let step = |claim: &Claim| {
            let arguments = vec![self.client.grant(claim).to_string(), millis(claim.ttl).to_string()];
            self.new_pool_step(&claim.key, "renew", arguments)
        };
        let parts = claims.chunk_by(|a, b| a.key == b.key).flat_map(|of_pool| of_pool.chunks(MAX_RENEWALS));
        let calls = parts.map(|part| part.iter().map(step).collect()).collect();
        let sent = self.clock.now();
        let answers = self.nodes.call_each(calls).await;
        claims.iter().zip(answers).map(|(claim, answer)| self.member_reply(claim, sent, &answer?)).collect()
    }

    fn member_reply(&self, claim: &Claim, sent: Mono, answer: &Value) -> StepResult<RenewReply> {
        let answer = token_in(answer)?.map_or(LockAnswer::No, |token| LockAnswer::Yes { token });
        Ok(self.renew_reply(claim, sent, &answer))
    }

    fn new_pool_step(&self, pool: &Key, name: &str, arguments: Vec<String>) -> PoolStep {
        PoolStep::new(self.nodes.slot(|| slot_of(pool)), pool, name, arguments)
    }

    /// Sends one step. The crate `redis` returns an error if the answer takes too long.
    async fn call_pool<A: AsRef<str> + Sync>(&self, pool: &Key, name: &str, arguments: &[A]) -> StepResult<Value> {
        let arguments = arguments.iter().map(|argument| argument.as_ref().to_owned()).collect();
        let step = self.new_pool_step(pool, name, arguments);
        self.nodes.call(&step).await.map_err(|error| rights::explain(error, pool.as_str()))
    }

    async fn assign(&self, pool: &Key, members: &[Arc<str>]) -> StepResult<()> {
        let id = LeaseId::fresh().to_string();
        for part in members.chunks(MAX_MEMBERS) {
            let arguments: Vec<&str> = [id.as_str()].into_iter().chain(part.iter().map(|member| &**member)).collect();
            match self.call_pool(pool, "stage", &arguments).await? {
                Value::Int(1) => {}
                _ => return Err(BackendError::transient("redis: too many assignments to one pool at a time")),
            }
        }
        match self.call_pool(pool, "swap", &[id, members.len().to_string()]).await? {
            Value::Int(1) => Ok(()),
            _ => Err(BackendError::transient("redis: assign took too long and changed nothing: call it again")),
        }
    }
}

impl PoolStore for RedisLock {
    fn change<'a>(&'a self, pool: &'a Key, change: &'a PoolChange) -> BoxFuture<'a, StepResult<()>> {
        Box::pin(async move {
            let (name, members) = match change {
                PoolChange::Assign(members) => return self.assign(pool, members).await,
                PoolChange::Extend(members) => ("extend", members),
                PoolChange::Shrink(members) => ("shrink", members),
                _ => return Err(BackendError::fatal(format!("the redis backend does not support {change:?}"))),
            };
            for part in members.chunks(MAX_MEMBERS) {
                self.call_pool(pool, name, part).await?;
            }
            Ok(())
        })
    }

    fn scan<'a>(&'a self, pool: &'a Key, from: u64) -> BoxFuture<'a, StepResult<Page>> {
        Box::pin(async move {
            let arguments = [from.to_string(), MAX_MEMBERS.to_string()];
            let parts = array(self.call_pool(pool, "scan", &arguments).await?)?;
            let (next, members) = parts.split_first().ok_or_else(unexpected_answer)?;
            let next = text(next).and_then(|next| next.parse().ok()).ok_or_else(unexpected_answer)?;
            Ok(Page { members: members.iter().filter_map(text).map(Arc::from).collect(), next })
        })
    }

    fn inspect<'a>(
        &'a self,
        pool: &'a Key,
        members: &'a [Arc<str>],
    ) -> BoxFuture<'a, StepResult<Vec<Option<LockState>>>> {
        Box::pin(async move {
            let mut states = Vec::with_capacity(members.len());
            for part in members.chunks(MAX_MEMBERS) {
                let parts = array(self.call_pool(pool, "inspect", part).await?)?;
                let Some((Value::Int(now), parts)) = parts.split_first() else { return Err(unexpected_answer()) };
                let now = u64::try_from(*now).unwrap_or(0);
                for of_member in parts.chunks(3) {
                    let [Value::Int(belongs), record, Value::Int(left)] = of_member else {
                        return Err(unexpected_answer());
                    };
                    let record = text(record).ok_or_else(unexpected_answer)?;
                    states.push((*belongs == 1).then(|| lock_state(&record, *left, now)));
                }
            }
            Ok(states)
        })
    }

    fn health<'a>(&'a self, pool: &'a Key) -> BoxFuture<'a, StepResult<Health>> {
        Box::pin(async move {
            let parts = array(self.call_pool::<&str>(pool, "health", &[]).await?)?;
            let [Value::Int(all), Value::Int(locked), Value::Int(waiters)] = parts[..] else {
                return Err(unexpected_answer());
            };
            let count = |n: i64| u64::try_from(n).unwrap_or(0);
            Ok(Health::new(count(locked), count(all - locked), count(waiters)))
        })
    }
}

fn lock_state(record: &str, left: i64, now: u64) -> LockState {
    if record.is_empty() {
        return LockState::default();
    }
    let left = u64::try_from(left).ok().map(std::time::Duration::from_millis);
    let unknown = || Holder::new(Owner::recorded("unknown", "", 0, "")).remaining(left);
    let holder = Record::parse(record).map_or_else(unknown, |record| record.holder(now, left));
    LockState::new(Some(Arc::new(holder)), None)
}

fn array(answer: Value) -> StepResult<Vec<Value>> {
    if let Value::Array(parts) = answer { Ok(parts) } else { Err(unexpected_answer()) }
}

/// Reads the answer to a renewal or a release. `None`: there was no lease.
fn token_in(answer: &Value) -> StepResult<Option<u64>> {
    match *answer {
        Value::Int(0) => Ok(None),
        Value::Int(token) => u64::try_from(token).map(Some).map_err(|_| unexpected_answer()),
        _ => Err(unexpected_answer()),
    }
}

fn unexpected_answer() -> BackendError {
    BackendError::unknown("redis: the server sent an unexpected reply")
}
