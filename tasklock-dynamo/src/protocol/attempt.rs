//! One attempt to acquire a lock, alone or as a member of a group.

use std::{sync::Arc, time::Duration};

use aws_sdk_dynamodb::types::ReturnValue;
use tasklock_core::{
    FencingToken,
    backend::{AcquireReply, Busy, Grant, Intent, Mode, Mono, Request, Validity},
};
use tokio::time::timeout;

use super::{CONFLICT, Locks, MAX_WRITES, observations::Observation};
use crate::{
    connection::{Snapshot, Written},
    error::DynamoError,
    layout::{
        Change, Heartbeat,
        group::{MAX_MEMBERS, MAX_REMOVED_PER_WRITE, WRITER_MARK_TTL, capacity_of},
        stamp::{Stamp, StampCheck},
    },
};

/// The state of a lock, from the view of one request.
pub(super) enum Status {
    /// The request already has the lock, from an earlier attempt.
    Granted(Grant),
    /// `change` acquires the lock, unless the item changes first. The lock is free, has only dead holders, or has a
    /// group with room.
    Open {
        change: Change,
        stamp: Stamp,
        is_free: bool,
    },
    Busy(Busy),
}

impl Locks {
    pub(crate) async fn try_acquire(&self, request: &Request) -> Result<AcquireReply, DynamoError> {
        check_mode(request.mode)?;
        let key = request.key.as_str();
        let mut status = match request.intent {
            Intent::Poll { .. } => self.status(request, self.connection.read(key).await?)?,
            _ => {
                let stamp = self.connection.clock().stamp_for_grant(self.now());
                Status::Open { change: self.first_attempt(request, stamp), stamp, is_free: true }
            }
        };
        for _ in 0..MAX_WRITES {
            let (change, stamp) = match status {
                Status::Granted(grant) => return Ok(AcquireReply::Granted(grant)),
                Status::Busy(busy) => return self.mark_if_writer(request, busy).await.map(AcquireReply::Busy),
                Status::Open { change, stamp, .. } => (change, stamp),
            };
            let sent = self.now();
            let item = match self.connection.write(key, change, ReturnValue::AllNew).await? {
                Written::Done(item) => return self.granted(request, item.as_ref(), stamp, sent),
                Written::Refused(Some(item)) => Some(item),
                // Some emulators do not return the item.
                Written::Refused(None) => self.connection.read(key).await?,
            };
            status = self.status(request, item)?;
        }
        Err(CONFLICT)
    }

    /// Returns the write that is most likely to acquire the lock, based on the last item seen.
    pub(super) fn first_attempt(&self, request: &Request, stamp: Stamp) -> Change {
        let seen = self.observations.last(&request.key);
        let change = seen.and_then(|seen| admission(request, &seen, stamp, self.now()));
        change.unwrap_or_else(|| take_lock(request, None, stamp))
    }

    fn granted(
        &self,
        request: &Request,
        item: Option<&Snapshot>,
        stamp: Stamp,
        sent: Mono,
    ) -> Result<AcquireReply, DynamoError> {
        let lock = self.stored_lock(&request.key, item)?;
        let time = item.and_then(|snapshot| snapshot.time);
        let grant = checked_grant(request, Some(lock.token()), stamp.check(request.ttl.duration(), sent, time));
        match lock.group {
            Some(_) => drop(self.observations.record(&request.key, lock, time, self.now())),
            None => self.observations.forget(&request.key),
        }
        Ok(AcquireReply::Granted(grant))
    }

    /// Determines the lock's status for this request.
    pub(super) fn status(&self, request: &Request, item: Option<Snapshot>) -> Result<Status, DynamoError> {
        let seen = self.observe(&request.key, item.as_ref())?;
        let now = self.now();
        let lock = &seen.lock;
        if lock.is_withdrawn(request.lease_id) {
            return Err(DynamoError::Withdrawn);
        }
        if let Some(holder) = lock.holder(request.lease_id) {
            if lock.group.is_none() {
                self.observations.forget(&request.key);
            }
            // An earlier attempt got the lease. It cannot have begun before the first attempt was sent.
            let until = Validity::Until(request.until(request.first_sent));
            return Ok(Status::Granted(Grant::new(Some(FencingToken::new(holder.token)), until).provisional()));
        }
        let stamp = self.connection.clock().stamp_for_grant(now);
        Ok(match admission(request, &seen, stamp, now) {
            Some(change) => Status::Open { change, stamp, is_free: lock.lease.is_none() },
            None => Status::Busy(busy(request.mode, &seen, now)),
        })
    }

    /// Marks the item for a writer that waits for a group, or behind an owner that loops. Otherwise, new members or that
    /// owner would starve the writer.
    async fn mark_if_writer(&self, request: &Request, mut busy: Busy) -> Result<Busy, DynamoError> {
        let waits = request.mode == Mode::Exclusive && request.intent != Intent::Try;
        let needs_mark =
            |seen: &Arc<Observation>| seen.lock.group.is_some() || seen.reign.starves(request.first_sent, self.now());
        let Some(seen) = self.observations.last(&request.key).filter(|seen| waits && needs_mark(seen)) else {
            return Ok(busy);
        };
        if seen.lock.writer.is_none_or(|writer| writer.left() < WRITER_MARK_TTL / 2) {
            let mark = Change::mark_writer(request.lease_id);
            let write = self.connection.write(request.key.as_str(), mark, ReturnValue::None);
            match seen.lock.group {
                Some(_) => drop(write.await?),
                // A failed or slow mark must not turn the end of this wait into an error of the store.
                None => drop(timeout(WRITER_MARK_TTL / 4, write).await),
            }
            busy.needs_release = true;
        }
        busy.retry_in = Some(busy.retry_in.unwrap_or(Duration::MAX).min(WRITER_MARK_TTL / 3));
        Ok(busy)
    }
}

/// Builds a grant, which is provisional unless its stamp is `Good`. The core confirms a provisional grant with a
/// renewal, which writes a new stamp.
pub(super) fn checked_grant(request: &Request, token: Option<FencingToken>, check: StampCheck) -> Grant {
    match check {
        StampCheck::Good(validity) => Grant::new(token, validity),
        StampCheck::Stale(validity) => Grant::new(token, validity).provisional(),
        StampCheck::Unconfirmed => Grant::new(token, Validity::Until(request.first_sent)).provisional(),
    }
}

fn check_mode(mode: Mode) -> Result<(), DynamoError> {
    if mode == Mode::Exclusive || (1..=MAX_MEMBERS).contains(&capacity_of(mode)) {
        return Ok(());
    }
    Err(DynamoError::Unsupported { what: format!("a lock in mode {mode:?}") })
}

fn take_lock(request: &Request, stale: Option<Heartbeat>, stamp: Stamp) -> Change {
    if request.mode == Mode::Exclusive {
        Change::acquire(request, stale, stamp)
    } else {
        Change::open(request, stale, stamp)
    }
}

/// Returns the write that grants the lock in this state, or `None` if the request must wait.
fn admission(request: &Request, seen: &Observation, stamp: Stamp, now: Mono) -> Option<Change> {
    let lock = &seen.lock;
    let stale = seen.stale_heartbeat(now);
    if request.mode != Mode::Exclusive && lock.writer.is_some_and(|writer| !writer.left().is_zero()) {
        return None;
    }
    if lock.writer.is_some_and(|writer| writer.precedes(request)) {
        return None;
    }
    if lock.lease.is_none() || stale.is_some() {
        return Some(take_lock(request, stale, stamp));
    }
    let group = lock.group.as_ref()?;
    let dead = seen.dead().filter(|dead| dead.heartbeat.lease_id != request.lease_id);
    let dead: Vec<_> = dead.take(MAX_REMOVED_PER_WRITE).collect();
    (group.members.len() - dead.len() < group.capacity_for(request.mode))
        .then(|| Change::join(request, group, &dead, stamp))
}

/// Names the holder that the request waits for, and the time until enough holders are dead, unless they renew their
/// leases.
fn busy(mode: Mode, seen: &Observation, now: Mono) -> Busy {
    let mut living: Vec<_> = seen.holders(now).filter(|(_, left)| *left != Some(Duration::ZERO)).collect();
    let newest = living.iter().rfind(|(holder, _)| !holder.is_overdue()).or(living.last()).copied();
    let room = seen.lock.group.as_ref().map_or(0, |group| group.capacity_for(mode));
    // `surplus + 1` holders must leave before the request fits. `None` if a waiting writer or too many dead members
    // block it instead.
    let surplus = living.len().checked_sub(room.max(1));
    living.sort_by_key(|(_, left)| left.unwrap_or(Duration::MAX));
    let retry_in = surplus.and_then(|surplus| living.get(surplus)?.1);
    // Prefer to report an overdue holder, because the option `take_over` waits for the reported holder if it seems
    // dead.
    let overdue = surplus.and_then(|surplus| living.iter().filter(|(holder, _)| holder.is_overdue()).nth(surplus));
    let holder = overdue.copied().or(newest).map(|(holder, left)| Arc::new(holder.describe_holder(left)));
    Busy::new(holder, retry_in)
}
