//! Extensions of the backend: revocation, several keys, values, a list of locks, advice.

use tasklock_core::{
    Ttl, When,
    backend::{
        AcquireAll, AcquireAllReply, Advice, BackendError, BoxFuture, Checkup, Claim, Findings, Keys, LeaseId,
        LockList, RenewReply, Request, Revoke, StepResult, ValueChange, ValueStore,
    },
    keys::Key,
};

use crate::{
    backend::lock::{RedisLock, first_ttl, millis},
    connection::{calls::MOST, cluster::Cluster},
    error,
    layout::{OwnerKey, slot_of},
    protocol::{
        rights,
        step::{Action, Answer, Attempt, Condition},
    },
};

impl Revoke for RedisLock {
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move {
            let step = self.new_step(key, Action::Revoke { lease_id: seen.map(|lease_id| lease_id.to_string()) });
            self.releases.send_revocation(key, step.slot, self.nodes.submit(step)).await
        })
    }
}

impl AcquireAll for RedisLock {
    fn most(&self) -> usize {
        MOST
    }

    fn try_acquire_all<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, StepResult<AcquireAllReply>> {
        Box::pin(async move {
            if let Some(first) = requests.first() {
                self.refuse_later_format(&first.key).await?;
            }
            let new_step = |request| self.new_acquire_step(Attempt::All, request);
            let steps = requests.iter().map(new_step).collect::<StepResult<Vec<_>>>()?;
            let in_use = &self.releases.in_use;
            let new: Vec<_> = requests.iter().filter(|r| in_use.add(r.lease_id, first_ttl(r.ttl))).collect();
            let sent = self.clock.now();
            let (mut grants, mut busy) = (Vec::with_capacity(requests.len()), Vec::new());
            let answers = self.nodes.submit_together(&steps).await;
            for ((index, request), answer) in requests.iter().enumerate().zip(answers) {
                match answer.map_err(|failed| error::rights::explain(failed, request.key.as_str()))? {
                    Answer::Yes { token } => grants.push(Self::grant(request, sent, token)),
                    Answer::Withdrawn => {
                        return Err(BackendError::fatal("redis: this acquisition was withdrawn before"));
                    }
                    answer @ Answer::Held { .. } => busy.push((index, self.busy_reply(request, &answer))),
                    Answer::No
                    | Answer::Reserved { .. }
                    | Answer::Member { .. }
                    | Answer::Value(_)
                    | Answer::Revoked(_) => {}
                }
            }
            if busy.is_empty() {
                return Ok(AcquireAllReply::Granted(grants));
            }
            new.into_iter().for_each(|request| in_use.remove(request.lease_id));
            Ok(AcquireAllReply::Busy(busy))
        })
    }
}

impl ValueStore for RedisLock {
    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        Box::pin(async move {
            self.refuse_later_format(key).await?;
            let step = self.new_step(key, Action::Value);
            Ok(match self.nodes.submit(step).await? {
                Answer::Value(value) => Some(value),
                _ => None,
            })
        })
    }

    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move {
            self.refuse_later_format(key).await?;
            let when = condition(&change.when)?;
            let action = match &change.to {
                Some((value, ttl)) => Action::Change { when, ttl: millis(*ttl), value: value.clone() },
                None => Action::Remove { when },
            };
            Ok(matches!(self.nodes.submit(self.new_step(key, action)).await?, Answer::Yes { .. }))
        })
    }

    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, ttl: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        Box::pin(async move {
            let (member, value) = (self.client.member(claim.lease_id), value.to_owned());
            let update = Action::Update { member, ttl: millis(claim.ttl), value_ttl: millis(ttl), value };
            let step = self.new_step(&claim.key, update);
            self.releases.in_use.may_last(claim.lease_id, claim.ttl);
            let sent = self.clock.now();
            Ok(self.renew_reply(claim, sent, &self.nodes.submit(step).await?))
        })
    }
}

impl LockList for RedisLock {
    fn scan<'a>(&'a self, prefix: &'a str, from: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>> {
        Box::pin(async move {
            let Keys { keys, next } = self.nodes.scan(&OwnerKey::pattern(prefix), from).await?;
            Ok(Keys { keys: keys.iter().filter_map(|key| OwnerKey::name_in(key)).collect(), next })
        })
    }
}

impl Checkup for RedisLock {
    fn advice(&self) -> BoxFuture<'_, StepResult<Vec<Advice>>> {
        Box::pin(async { Ok(self.findings().await?.advice) })
    }

    fn findings(&self) -> BoxFuture<'_, StepResult<Findings>> {
        Box::pin(async {
            let on_markers = self.format.advice(|marker| self.nodes.read_marker(marker)).await?;
            let marker = self.format.readable_marker();
            let mut findings = self.nodes.findings(marker.as_ref()).await?;
            findings.advice.extend(on_markers);
            let subject = "the ACL rules of this user";
            let Some(marker) = marker else {
                findings.skip(subject, "the right to read the keys of the prefix");
                return Ok(findings);
            };
            match self.nodes.command(&marker, &rights::question(&marker)).await {
                Ok(answer) => findings.advice.extend(rights::advice(&answer)),
                // The message names a missing permission.
                Err(error) => findings.skip(subject, format!("Redis 7.0 or later, and an answer to `EVAL` ({error})")),
            }
            Ok(findings)
        })
    }

    fn server_count(&self) -> usize {
        self.nodes.cluster().map_or(1, Cluster::master_count)
    }

    fn server_of(&self, key: &Key) -> usize {
        self.nodes.cluster().map_or(0, |cluster| cluster.number_of_master(slot_of(key)))
    }
}

fn condition(when: &When) -> StepResult<Condition> {
    let (name, operand) = match when {
        When::Always => ("always", String::new()),
        When::Absent => ("absent", String::new()),
        When::Less(number) => ("lt", number.to_string()),
        When::AtMost(number) => ("le", number.to_string()),
        When::Equal(text) => ("eq", text.clone()),
        When::NotEqual(text) => ("ne", text.clone()),
        When::AtLeast(number) => ("ge", number.to_string()),
        When::Greater(number) => ("gt", number.to_string()),
        when => return Err(BackendError::fatal(format!("the redis backend does not know {when:?}"))),
    };
    Ok(Condition { name, operand })
}
