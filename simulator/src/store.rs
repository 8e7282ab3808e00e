//! The model of what a store has for one key: leases that expire, a wait queue with notifications, and rising tokens.

use std::{
    collections::{HashSet, VecDeque},
    num::NonZeroU32,
    time::Duration,
};

use tasklock_core::{
    FencingToken,
    backend::{Choice, Grant, Intent, LeaseId, Mode, Mono, ReservedTokens, Validity},
    engine::{Answer, Call, CallId, Failure, Member, Policy, Renewal, StoreCall},
};

use crate::{
    clock::{TrueTime, later},
    setup::Setup,
    terms::Terms,
};

/// How long a provisional grant lasts.
const PROVISIONAL: Duration = Duration::from_secs(1);
/// How long a waiter keeps its position without a further attempt.
const POSITION: Duration = Duration::from_secs(30);
/// The longest backoff that the store recommends between two attempts.
const LONGEST_BACKOFF: Duration = Duration::from_secs(10);
/// The members of a pool.
pub(crate) const MEMBERS: [&str; 3] = ["a", "b", "c"];

pub(crate) struct Store {
    /// The store has a wait queue.
    queues: bool,
    /// The store does not say when a lease ends.
    omits_ends: bool,
    /// The grant for an attempt is provisional, too.
    grants_provisionally: bool,
    token: u64,
    pub(crate) holders: Vec<Holder>,
    pub(crate) queue: VecDeque<QueuedLease>,
    members: Vec<Member>,
    /// The store grants nothing to these leases.
    withdrawn: HashSet<LeaseId>,
}

#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) process: usize,
    pub(crate) lease: LeaseId,
    pub(crate) terms: Terms,
    pub(crate) member: Option<Member>,
    pub(crate) token: FencingToken,
    /// The ttl of the last renewal.
    pub(crate) ttl: Duration,
    /// The arrival of the last call that gave the lease its time.
    pub(crate) renewed: TrueTime,
    pub(crate) until: TrueTime,
    /// The store has not given this lease its whole ttl yet.
    pub(crate) provisional: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct QueuedLease {
    pub(crate) process: usize,
    pub(crate) lease: LeaseId,
    terms: Terms,
    /// The last attempt, by the store's clock and by the waiter's.
    seen: TrueTime,
    sent: Mono,
}

/// A provisional grant that the store sends to a waiter.
#[derive(Clone, Debug)]
pub(crate) struct Notification {
    pub(crate) process: usize,
    pub(crate) lease: LeaseId,
    pub(crate) mode: Mode,
    pub(crate) member: Option<Member>,
    pub(crate) grant: Grant,
}

impl Store {
    pub(crate) fn new(setup: &Setup) -> Self {
        let Setup { policy: Policy { queues, .. }, omits_ends, grants_provisionally, .. } = *setup;
        let (token, members) = (0, MEMBERS.map(Member::from).to_vec());
        let (holders, queue, withdrawn) = (Vec::new(), VecDeque::new(), HashSet::new());
        Store { queues, omits_ends, grants_provisionally, token, holders, queue, members, withdrawn }
    }

    /// Carries out a call that was sent at `sent` by the caller's clock.
    pub(crate) fn answer(&mut self, now: TrueTime, process: usize, call: &StoreCall, sent: Mono) -> Answer {
        let StoreCall { id: CallId { lease, .. }, options, in_doubt, .. } = call;
        let (lease, in_doubt) = (*lease, *in_doubt);
        match call.call {
            Call::TryAcquire { intent, .. } => {
                self.try_acquire(now, process, intent, lease, &Terms::from(&**options), sent)
            }
            Call::Confirm { ttl } => {
                let answer = self.renew(now, lease, ttl, 0, sent);
                // The driver compares the tokens. An old notification may belong to an earlier grant for this lease ID.
                if self.holder(lease).is_some_and(|holder| Some(holder.token) != call.token) {
                    Answer::NotHeld
                } else {
                    answer
                }
            }
            Call::Renew { ttl, reserve } => {
                self.downgrade(lease, options.mode);
                self.renew(now, lease, ttl, reserve, sent)
            }
            Call::Release { .. } => self.release(lease, in_doubt),
            Call::Wait { .. } => unreachable!("a wait is not sent"),
        }
    }

    /// Ends expired leases, and grants the free lock to the first waiters.
    pub(crate) fn settle(&mut self, now: TrueTime) -> Vec<Notification> {
        self.holders.retain(|holder| holder.until > now);
        self.queue.retain(|waiter| later(waiter.seen, POSITION) > now);
        let mut notifications = Vec::new();
        while self.queue.front().is_some_and(|front| self.admits(&front.terms)) {
            let Some(QueuedLease { process, lease, terms, sent, .. }) = self.queue.pop_front() else { break };
            let mode = terms.mode;
            let (token, member) = self.grant(now, process, lease, terms, true);
            // The waiter cannot know when the grant began.
            let grant = granted(token, member.clone(), Validity::Until(sent), true);
            notifications.push(Notification { process, lease, mode, member, grant });
        }
        notifications
    }

    /// When the first lease expires.
    pub(crate) fn next_expiry(&self) -> Option<TrueTime> {
        self.holders.iter().map(|holder| holder.until).min().filter(|until| *until < TrueTime::MAX)
    }

    /// Whether one more holder in this mode is compatible with the present ones.
    fn admits(&self, terms: &Terms) -> bool {
        match terms.mode {
            Mode::Exclusive => self.holders.is_empty(),
            Mode::Shared => self.holders.iter().all(|holder| holder.terms.mode == Mode::Shared),
            Mode::Permit { of } => {
                let permits = self.holders.iter().all(|holder| matches!(holder.terms.mode, Mode::Permit { .. }));
                permits && self.holders.len() < of.get() as usize
            }
            Mode::Member => self.free_member(&terms.choice).is_some(),
            other => unreachable!("{other:?} is not simulated"),
        }
    }

    fn free_member(&self, choice: &Choice) -> Option<&Member> {
        let is_free = |member: &Member| self.holders.iter().all(|holder| holder.member.as_ref() != Some(member));
        self.members.iter().find(|member| choice.named().is_none_or(|name| name == *member) && is_free(member))
    }

    /// Whether an attempt that does not wait would get the lock.
    pub(crate) fn would_grant(&self, lease: LeaseId, terms: &Terms) -> bool {
        let is_free = self.queue.is_empty() && self.admits(terms);
        !self.withdrawn.contains(&lease) && (is_free || self.holder(lease).is_some())
    }

    pub(crate) fn holder(&self, lease: LeaseId) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.lease == lease)
    }

    /// The leases of holders and waiters.
    pub(crate) fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.holders.iter().map(|holder| holder.lease).chain(self.queue.iter().map(|waiter| waiter.lease))
    }

    /// The store loses its data. Tokens go on, because they follow the store's clock.
    pub(crate) fn lose_data(&mut self) {
        self.holders.clear();
        self.queue.clear();
        self.withdrawn.clear();
    }

    /// The clock of the store goes forward, or back.
    pub(crate) fn set_clock(&mut self, forward: bool, by: Duration) {
        let by = by.as_nanos() as u64;
        let set = |time: &mut TrueTime| *time = if forward { time.saturating_sub(by) } else { time.saturating_add(by) };
        self.holders.iter_mut().for_each(|holder| set(&mut holder.until));
        self.queue.iter_mut().for_each(|waiter| set(&mut waiter.seen));
    }

    fn try_acquire(
        &mut self,
        now: TrueTime,
        process: usize,
        intent: Intent,
        lease: LeaseId,
        terms: &Terms,
        sent: Mono,
    ) -> Answer {
        if self.withdrawn.contains(&lease) {
            return Answer::Failed(Failure::Refused);
        }
        if terms.choice.named().is_some_and(|name| !self.members.contains(name)) {
            return Answer::NoMember;
        }
        let (provisional, lasts) = (self.grants_provisionally, length(terms, self.grants_provisionally));
        let validity = self.validity(sent.after(lasts));
        if let Some(holder) = self.holders.iter_mut().find(|holder| holder.lease == lease) {
            // An attempt never makes a lease shorter.
            (holder.renewed, holder.until) = (now, holder.until.max(later(now, lasts)));
            holder.provisional &= provisional;
            return Answer::Granted(granted(holder.token, holder.member.clone(), validity, provisional));
        }
        if self.queue.front().is_none_or(|front| front.lease == lease) && self.admits(terms) {
            self.queue.pop_front();
            let (token, member) = self.grant(now, process, lease, terms.clone(), provisional);
            return Answer::Granted(granted(token, member, validity, provisional));
        }
        let enqueued = self.queues && intent != Intent::Try;
        if let Some(waiter) = self.queue.iter_mut().find(|waiter| waiter.lease == lease) {
            // A duplicate of an earlier attempt is no sign of life.
            if sent > waiter.sent {
                (waiter.seen, waiter.sent) = (now, sent);
            }
        } else if enqueued {
            self.queue.push_back(QueuedLease { process, lease, terms: terms.clone(), seen: now, sent });
        }
        let left = self.next_expiry().map_or(Duration::ZERO, |until| Duration::from_nanos(until.saturating_sub(now)));
        let retry_in = Some(left.clamp(Duration::from_secs(1), LONGEST_BACKOFF));
        Answer::Busy { retry_in, enqueued, holder: self.holders.first().map(|holder| holder.token), is_extra: false }
    }

    /// A renewal with the mode of readers turns a writer into a reader.
    fn downgrade(&mut self, lease: LeaseId, to: Mode) {
        if let Some(holder) = self.holders.iter_mut().find(|holder| holder.lease == lease && to == Mode::Shared) {
            holder.terms.mode = to;
        }
    }

    fn renew(&mut self, now: TrueTime, lease: LeaseId, ttl: Duration, reserve: u32, sent: Mono) -> Answer {
        let Some(holder) = self.holders.iter_mut().find(|holder| holder.lease == lease) else {
            return Answer::NotHeld;
        };
        (holder.renewed, holder.until, holder.ttl, holder.provisional) = (now, later(now, ttl), ttl, false);
        let first = FencingToken::new(self.token + 1);
        let reserved = NonZeroU32::new(reserve).map(|count| ReservedTokens { first, count });
        self.token += u64::from(reserve);
        Answer::Renewed(Renewal {
            validity: self.validity(sent.after(ttl)),
            waiters: self.queue.len() as u32,
            reserved,
        })
    }

    fn validity(&self, until: Mono) -> Validity {
        if self.omits_ends { Validity::Session } else { Validity::Until(until) }
    }

    fn release(&mut self, lease: LeaseId, in_doubt: bool) -> Answer {
        if in_doubt {
            self.withdrawn.insert(lease);
        }
        self.queue.retain(|waiter| waiter.lease != lease);
        let before = self.holders.len();
        self.holders.retain(|holder| holder.lease != lease);
        if self.holders.len() < before { Answer::Released } else { Answer::NotHeld }
    }

    fn grant(
        &mut self,
        now: TrueTime,
        process: usize,
        lease: LeaseId,
        terms: Terms,
        provisional: bool,
    ) -> (FencingToken, Option<Member>) {
        let until = later(now, length(&terms, provisional));
        self.token += 1;
        let member = if terms.mode == Mode::Member { self.free_member(&terms.choice).cloned() } else { None };
        let token = FencingToken::new(self.token);
        let (ttl, renewed) = (terms.ttl, now);
        self.holders.push(Holder {
            process,
            lease,
            terms,
            member: member.clone(),
            token,
            ttl,
            renewed,
            until,
            provisional,
        });
        (token, member)
    }
}

fn length(terms: &Terms, provisional: bool) -> Duration {
    if provisional { PROVISIONAL.min(terms.ttl) } else { terms.ttl }
}

fn granted(token: FencingToken, member: Option<Member>, validity: Validity, provisional: bool) -> Grant {
    let mut grant = Grant::new(Some(token), validity);
    grant.provisional = provisional;
    match member {
        Some(member) => grant.of_member(member),
        None => grant,
    }
}
