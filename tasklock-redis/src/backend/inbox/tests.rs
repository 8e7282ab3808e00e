use std::{assert_matches, pin::pin};

use tasklock_core::{
    Ttl,
    backend::{Event, Intent},
    inspect::Owner,
    keys::Key,
};

use super::*;
use crate::layout::members::{Client, MemberId};

struct Case {
    inbox: Inbox,
    clock: Clock,
    lease_id: LeaseId,
    member: MemberId,
    owner: OwnerKey,
    request: Request,
}

fn case() -> Case {
    let clock = Clock::current();
    let lease_id = LeaseId::fresh();
    let key = Key::new("a b").unwrap();
    let owner = OwnerKey::of(&key);
    let request = Request::new(key, lease_id, Ttl::Never, Intent::Wait, Owner::named("test"), clock.now());
    Case { inbox: Inbox::new(clock), clock, lease_id, member: Client::new().member(lease_id), owner, request }
}

impl Case {
    fn push(&self, token: u64) -> Option<Unwanted> {
        let owner = &self.owner;
        self.inbox.deliver(&format!("granted {} {token} 5000 1000 {owner}", self.member))
    }

    async fn wait_reply(&self) -> Option<WaitReply> {
        let wait = pin!(self.inbox.wait(&self.request));
        tokio::time::timeout(Duration::ZERO, wait).await.ok().map(Result::unwrap)
    }

    async fn reported(&self) -> Option<LeaseId> {
        match tokio::time::timeout(Duration::ZERO, self.inbox.losses.next()).await {
            Ok(Event::Lost(lease_id, _)) => Some(lease_id),
            _ => None,
        }
    }
}

fn assert_granted(reply: Option<WaitReply>) {
    assert_matches!(reply, Some(WaitReply::Granted(Grant { provisional: true, .. })), "no grant: {reply:?}");
}

#[tokio::test(start_paused = true)]
async fn an_outdated_grant_is_ignored() {
    let case = case();
    case.inbox.add_waiter(case.lease_id, None);
    case.inbox.note_busy(case.lease_id, 7);
    assert_eq!(case.push(7), None);
    assert!(case.wait_reply().await.is_none(), "another client has held the lock with this token or a later one");
    assert_eq!(case.push(8), None);
    case.inbox.note_busy(case.lease_id, 9);
    assert!(case.wait_reply().await.is_none(), "another client has got the lock since");
    assert_eq!(case.push(10), None);
    assert_granted(case.wait_reply().await);
}

#[tokio::test(start_paused = true)]
async fn an_unwanted_grant_is_released() {
    let case = case();
    let unwanted = Some(Unwanted { owner: case.owner.clone(), lease_id: case.lease_id });
    assert_eq!(case.push(2), unwanted);
    // A lease ID that got the lock at once was never in the queue. One that got it later may still receive a
    // notification.
    assert!(!case.inbox.add_waiter(case.lease_id, None));
    case.inbox.note_granted(case.lease_id, false, 2);
    assert_eq!(case.push(2), unwanted);
    case.inbox.add_waiter(case.lease_id, None);
    case.inbox.note_granted(case.lease_id, true, 2);
    assert_eq!(case.push(2), None);
    case.inbox.forget(case.lease_id);
    assert_eq!(case.push(2), unwanted);
    assert_eq!(case.inbox.len(), 0);
}

/// The waiter holds the lock, so no further notification comes. Without a poll, it would wait for seconds.
#[tokio::test(start_paused = true)]
async fn a_waiter_that_already_has_a_grant_polls() {
    let case = case();
    for may_have_queued in [false, true] {
        case.inbox.add_waiter(case.lease_id, None);
        case.inbox.note_busy(case.lease_id, 1);
        assert_eq!(case.push(2), None);
        case.inbox.note_granted(case.lease_id, may_have_queued, 2);
        assert_matches!(case.wait_reply().await, Some(WaitReply::Retry), "{may_have_queued}");
    }
}

/// A queue position belongs to a live waiter, or to one whose withdrawal was lost.
#[tokio::test(start_paused = true)]
async fn a_ping_to_a_waiter_is_answered() {
    let case = case();
    let ping = format!("still {} {}", case.member, case.owner);
    case.inbox.add_waiter(case.lease_id, None);
    assert_eq!(case.inbox.deliver(&ping), None);
    assert_matches!(case.wait_reply().await, Some(WaitReply::Retry), "the waiter must poll");
    assert!(case.wait_reply().await.is_none(), "the waiter must poll only once");
    case.inbox.forget(case.lease_id);
    let unwanted = Unwanted { owner: case.owner.clone(), lease_id: case.lease_id };
    assert_eq!(case.inbox.deliver(&ping), Some(unwanted));
}

#[tokio::test(start_paused = true)]
async fn a_revoked_lease_is_reported_and_a_revoked_grant_is_not() {
    let case = case();
    let revoked = |token: u64| format!("revoked {} {token}", case.member);
    case.inbox.add_waiter(case.lease_id, None);
    case.inbox.note_busy(case.lease_id, 1);
    assert_eq!(case.push(2), None);
    assert_eq!(case.inbox.deliver(&revoked(2)), None);
    assert_matches!(case.wait_reply().await, Some(WaitReply::Retry), "the waiter must continue to wait");
    assert!(case.reported().await.is_none());
    assert_eq!(case.push(3), None);
    assert_granted(case.wait_reply().await);
    assert_eq!(case.inbox.deliver(&revoked(3)), None);
    assert_eq!(case.reported().await, Some(case.lease_id));
    assert_eq!((case.reported().await, case.inbox.len()), (None, 0));
}

/// Each node of a cluster forwards the message, and a copy may arrive after the reply to a poll.
#[tokio::test(start_paused = true)]
async fn a_revocation_ends_no_later_lease_of_the_waiter() {
    let case = case();
    let revoke = |token: u64| assert_eq!(case.inbox.deliver(&format!("revoked {} {token}", case.member)), None);
    case.inbox.add_waiter(case.lease_id, None);
    case.inbox.note_busy(case.lease_id, 1);
    assert_eq!(case.push(2), None);
    revoke(2);
    revoke(2);
    assert!(case.reported().await.is_none(), "a waiter has no lease to lose");
    case.inbox.note_granted(case.lease_id, true, 3);
    revoke(2);
    assert!(case.reported().await.is_none(), "the client holds the lock with a later token");
    revoke(3);
    assert_eq!(case.reported().await, Some(case.lease_id));
}

#[tokio::test(start_paused = true)]
async fn the_next_waiter_polls_after_the_provisional_grant() {
    let case = case();
    case.inbox.add_waiter(case.lease_id, None);
    case.inbox.note_busy(case.lease_id, 1);
    assert_eq!(case.inbox.deliver(&format!("next {} 1000", case.member)), None);
    let start = case.clock.now();
    assert_matches!(case.inbox.wait(&case.request).await, Ok(WaitReply::Retry));
    assert_eq!(case.clock.now().since(start), Duration::from_secs(1));
    assert!(case.wait_reply().await.is_none(), "the waiter must poll only once");
}

#[tokio::test(start_paused = true)]
async fn all_waiters_of_a_slot_poll() {
    let case = case();
    let here = Slot::of_tag("here");
    let there = Slot::of_tag("there");
    case.inbox.add_waiter(case.lease_id, Some(here));
    case.inbox.poll_now(|slot| slot == there);
    assert!(case.wait_reply().await.is_none(), "the waiter waits in another slot");
    case.inbox.note_busy(case.lease_id, 1);
    case.inbox.poll_now(|slot| slot == here);
    assert_matches!(case.wait_reply().await, Some(WaitReply::Retry));
    assert!(case.wait_reply().await.is_none(), "the waiter must poll only once");
}

#[tokio::test]
async fn messages_of_other_programs_cause_no_panic() {
    let case = case();
    for message in
        ["", "granted", "granted x", "granted x.1 a b c", "next x.1", "granted x.1 1 2 3", "still x.1", "hello x.1"]
    {
        assert_eq!(case.inbox.deliver(message), None, "{message}");
    }
}
