//! Faults between the SDK and the table, and their effect on locks.

use std::{
    assert_matches,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use tasklock::{
    LockError, Locker, LossReason, Renew, Ttl,
    backend::{
        AcquireReply, Applied, AsyncLock, BackendError, Claim, Clock, Intent, ReleaseReply, RenewReply, Revoke,
        Validity,
    },
    dynamodb::{DynamoError, aws_sdk_dynamodb::config::retry::RetryConfig},
    testing::until_quiet,
};
use tasklock_tests::{
    Seen, eventually,
    servers::dynamodb::{Emulator, Fault, Gate, Kind, request},
    soon,
};

const TTL: Duration = Duration::from_secs(30);

/// All temporary faults of a single request.
fn passing() -> Vec<Fault> {
    vec![
        Fault::Answer(400, "ThrottlingException"),
        Fault::Answer(400, "ProvisionedThroughputExceededException"),
        Fault::Answer(400, "TransactionConflictException"),
        Fault::Answer(500, "InternalServerError"),
        Fault::Answer(503, "ServiceUnavailable"),
        Fault::AnswerAfter(500, "InternalServerError"),
        Fault::Reset,
        Fault::LoseReply,
        Fault::Truncate,
        Fault::Twice,
    ]
}

fn refused(error: &BackendError) -> &DynamoError {
    std::error::Error::source(error).and_then(|e| e.downcast_ref()).expect("the backend's own error")
}

/// A single fault delays an acquisition, but never causes an error or a second grant.
#[tokio::test]
async fn an_acquisition_survives_each_fault() {
    for fault in passing() {
        let emulator = Emulator::start().await;
        let lock = Locker::builder(emulator.store()).prefix("").build().unwrap();
        emulator.proxy().next(Kind::Acquire, fault.clone());
        let guard = lock.acquire("job").await.unwrap_or_else(|e| panic!("{fault:?}: {e}"));
        let token = emulator.item("job").unwrap()["tok"].clone();
        assert_eq!(token, dynoxide::AttributeValue::N(guard.fencing_token().to_string()), "{fault:?}");
        guard.release().await.unwrap_or_else(|e| panic!("{fault:?}: {e}"));
        until_quiet(&lock).await;
        assert_eq!(emulator.held(), 0, "{fault:?}");
        // The next token is one higher, so the lock was granted only once.
        let next = lock.acquire("job").await.unwrap().fencing_token();
        let dynoxide::AttributeValue::N(token) = token else { panic!("{token:?}") };
        assert_eq!(next.get(), token.parse::<u64>().unwrap() + 1, "{fault:?}");
    }
}

#[tokio::test]
async fn a_poll_survives_each_fault() {
    for fault in passing() {
        let emulator = Emulator::start().await;
        let (here, there) = (Locker::new(emulator.store()).unwrap(), Locker::new(emulator.store()).unwrap());
        let guard = here.acquire("job").await.unwrap();
        emulator.proxy().next(Kind::Read, fault.clone());
        let waiter = tokio::spawn(async move { there.acquire("job").await.map(|guard| guard.fencing_token()) });
        eventually("the request", async || emulator.proxy().count(Kind::Read) >= 3).await;
        let token = guard.fencing_token();
        guard.release().await.unwrap();
        assert!(waiter.await.unwrap().unwrap_or_else(|e| panic!("{fault:?}: {e}")) > token, "{fault:?}");
    }
}

#[tokio::test]
async fn a_renewal_survives_each_fault() {
    for fault in passing() {
        let emulator = Emulator::start().await;
        let lock = Locker::builder(emulator.store()).ttl(TTL).build().unwrap();
        let guard = lock.acquire("job").await.unwrap();
        emulator.proxy().next(Kind::Renew, fault.clone());
        // A failed renewal returns an error, and the lock stays held. The next renewal succeeds.
        if let Err(error) = guard.extend(TTL).await {
            assert!(error.is_retryable(), "{fault:?}: {error}");
            guard.extend(TTL).await.unwrap_or_else(|e| panic!("{fault:?}: {e}"));
        }
        assert!(guard.is_held(), "{fault:?}");
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn a_release_survives_each_fault() {
    // `Twice` is left out: this client has no retries, so it never sends a release twice.
    for fault in passing().into_iter().filter(|fault| !matches!(fault, Fault::Twice)) {
        let emulator = Emulator::start().await;
        let lock = Locker::new(emulator.store()).unwrap();
        let guard = lock.acquire("job").await.unwrap();
        emulator.proxy().next(Kind::Release, fault.clone());
        let outcome = guard.release().await.unwrap_or_else(|e| panic!("{fault:?}: {e}"));
        assert_eq!(outcome, tasklock::locks::ReleaseOutcome::Released, "{fault:?}");
        assert_eq!(emulator.held(), 0, "{fault:?}");
    }
}

/// The error must say whether the write may have taken effect. Core then knows what to withdraw.
#[tokio::test]
async fn each_error_says_whether_the_write_may_have_taken_effect() {
    let emulator = Emulator::start().await;
    let store = emulator.store();
    let (no, unknown) = (Applied::No, Applied::Unknown);
    let cases = [
        (Fault::Answer(400, "ThrottlingException"), no),
        (Fault::Answer(400, "RequestLimitExceeded"), no),
        (Fault::Answer(400, "TransactionConflictException"), no),
        (Fault::Answer(500, "InternalServerError"), unknown),
        (Fault::AnswerAfter(500, "InternalServerError"), unknown),
        (Fault::Reset, unknown),
        (Fault::LoseReply, unknown),
        (Fault::Truncate, unknown),
        (Fault::HoldReply(Gate::default()), unknown),
    ];
    for (n, (fault, applied)) in cases.into_iter().enumerate() {
        emulator.proxy().next(Kind::Acquire, fault.clone());
        let error = store.try_acquire(&request(&format!("job:{n}"), TTL)).await.unwrap_err();
        assert!(error.is_retryable(), "{fault:?}: {error}");
        assert_eq!(error.applied(), applied, "{fault:?}: {error}");
    }
    for (code, kind) in [("AccessDeniedException", "Denied"), ("ResourceNotFoundException", "NoTable")] {
        emulator.proxy().next(Kind::Acquire, Fault::Answer(400, code));
        let error = store.try_acquire(&request("job", TTL)).await.unwrap_err();
        assert!(!error.is_retryable() && format!("{:?}", refused(&error)).starts_with(kind), "{error}");
    }
}

/// After a refused connection, a retry is safe: the request was never sent.
#[tokio::test]
async fn a_refused_connection_is_not_an_unknown_outcome() {
    let emulator = Emulator::start().await;
    let store = emulator.store();
    drop(emulator);
    let error = store.try_acquire(&request("job", TTL)).await.unwrap_err();
    assert_matches!(refused(&error), DynamoError::NotSent { passing: true, .. }, "{error}");
    assert_eq!(error.applied(), Applied::No);
}

/// The reply to an acquisition is lost. The next attempt returns the same grant, dated from before the first attempt.
#[tokio::test]
async fn a_lost_reply_causes_no_second_grant() {
    let emulator = Emulator::start().await;
    let store = emulator.store();
    let mut request = request("job", TTL);
    emulator.proxy().next(Kind::Acquire, Fault::LoseReply);
    store.try_acquire(&request).await.unwrap_err();
    let item = emulator.item("job").unwrap();
    for intent in [Intent::Try, Intent::Poll { attempt: 1 }] {
        request.intent = intent;
        let Ok(AcquireReply::Granted(grant)) = store.try_acquire(&request).await else { panic!("not granted") };
        let token = dynoxide::AttributeValue::N(grant.token.unwrap().to_string());
        assert_eq!(item["tok"], token);
        assert_eq!(grant.validity, tasklock::backend::Validity::Until(request.until(request.first_sent)), "{intent:?}");
        assert!(grant.provisional, "the grant must be provisional");
    }
    assert_eq!(emulator.item("job").unwrap(), item, "a repeated request changed the item");
}

/// The SDK repeats requests by itself. The backend recognizes what the first request has done.
#[tokio::test]
async fn a_request_repeated_by_the_sdk_is_recognized() {
    let emulator = Emulator::start().await;
    let store = emulator.store_with(RetryConfig::standard().with_max_attempts(3), Duration::from_secs(3));
    emulator.proxy().next(Kind::Acquire, Fault::AnswerAfter(500, "InternalServerError"));
    let request = request("job", TTL);
    let Ok(AcquireReply::Granted(grant)) = store.try_acquire(&request).await else { panic!("not granted") };
    assert_eq!(emulator.proxy().count(Kind::Acquire), 2);
    assert_eq!(grant.validity, tasklock::backend::Validity::Until(request.until(request.first_sent)));
    // The last answer is "throttled", but an earlier attempt may have taken effect.
    for _ in 0..3 {
        emulator.proxy().next(Kind::Acquire, Fault::Answer(400, "ThrottlingException"));
    }
    let error = store.try_acquire(&tasklock_tests::servers::dynamodb::request("other", TTL)).await.unwrap_err();
    assert_eq!(error.applied(), Applied::Unknown, "{error}");
    // A locker works with such a client, too.
    let lock = Locker::new(store).unwrap();
    emulator.proxy().next(Kind::Acquire, Fault::LoseReply);
    emulator.proxy().next(Kind::Release, Fault::LoseReply);
    let released = lock.acquire("third").await.unwrap().release().await.unwrap();
    assert_eq!(released, tasklock::locks::ReleaseOutcome::Released);
    assert_eq!((emulator.proxy().count(Kind::Release), emulator.held()), (2, 1));
    // The release of a revoked lease still returns `AlreadyLost`.
    let guard = lock.acquire("fourth").await.unwrap();
    let other = Locker::new(emulator.store()).unwrap();
    assert!(other.break_lock("fourth").await.unwrap());
    let _next = other.acquire("fourth").await.unwrap();
    assert_eq!(guard.release().await.unwrap(), tasklock::locks::ReleaseOutcome::AlreadyLost);
}

/// An attempt times out and is withdrawn. The request arrives later, and must not acquire the lock.
#[tokio::test]
async fn an_attempt_after_its_withdrawal_acquires_nothing() {
    let emulator = Emulator::start().await;
    let store = emulator.store();
    let gates: [Gate; 3] = Default::default();
    let late = [request("job", TTL), request("job", TTL), request("job", TTL)];
    for gate in &gates {
        emulator.proxy().next(Kind::Acquire, Fault::HoldRequest(gate.clone()));
    }
    let answers = join_all(late.iter().map(|late| store.try_acquire(late))).await;
    for (answer, late) in answers.into_iter().zip(&late) {
        assert_eq!(answer.unwrap_err().applied(), Applied::Unknown);
        let mut claim = Claim::of(late);
        claim.in_doubt = true;
        assert_eq!(store.release(&claim).await.unwrap(), ReleaseReply::NotHeld);
    }
    // The lock remembers all three withdrawals.
    for gate in &gates {
        gate.open();
        soon("the next step", gate.carried_out()).await;
    }
    assert_eq!(emulator.held(), 0, "a withdrawn attempt acquired the lock");
    let error = store.try_acquire(&late[0]).await.unwrap_err();
    assert_matches!(refused(&error), DynamoError::Withdrawn, "{error}");
    assert_matches!(store.try_acquire(&request("job", TTL)).await, Ok(AcquireReply::Granted(_)));
}

/// An acquisition is dropped while its request is delayed. The request arrives later, and must not acquire the lock.
#[tokio::test]
async fn a_late_attempt_of_a_dropped_acquisition_acquires_nothing() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    let gate = Gate::default();
    emulator.proxy().next(Kind::Acquire, Fault::HoldRequest(gate.clone()));
    let waiter = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await.map(drop) }
    });
    soon("the next step", gate.arrived()).await;
    waiter.abort();
    assert!(waiter.await.unwrap_err().is_cancelled());
    until_quiet(&lock).await;
    assert_eq!(emulator.proxy().count(Kind::Withdraw), 1);
    gate.open();
    soon("the next step", gate.carried_out()).await;
    assert_eq!(emulator.held(), 0);
}

/// A process that dies cannot withdraw its delayed request. The lock is then taken for one lease, without a holder.
#[tokio::test]
async fn a_late_request_of_a_dead_process_takes_the_lock_for_one_lease() {
    let emulator = Emulator::start().await;
    let dying = emulator.store();
    let gate = Gate::default();
    emulator.proxy().next(Kind::Acquire, Fault::HoldRequest(gate.clone()));
    let lease = Duration::from_millis(700);
    dying.try_acquire(&request("tasklock:job", lease)).await.unwrap_err();
    drop(dying);
    gate.open();
    soon("the next step", gate.carried_out()).await;
    assert_eq!(emulator.held(), 1, "the late request acquires the lock");
    let lock = Locker::new(emulator.store()).unwrap();
    let start = Instant::now();
    let guard = soon("the next step", lock.acquire("job")).await.unwrap();
    assert!(start.elapsed() >= lease, "the lock was free after {:?}", start.elapsed());
    guard.release().await.unwrap();
}

/// A delayed renewal arrives after a take-over. It must not change the item of the new holder.
#[tokio::test]
async fn a_renewal_that_arrives_after_a_take_over_changes_nothing() {
    let emulator = Emulator::start().await;
    let (old, new) = (emulator.store(), emulator.store());
    let holder = request("job", Duration::from_millis(300));
    old.try_acquire(&holder).await.unwrap();
    let gate = Gate::default();
    emulator.proxy().next(Kind::Renew, Fault::HoldRequest(gate.clone()));
    let mut claim = Claim::of(&holder);
    claim.ttl = Ttl::For(TTL);
    let renewal = tokio::spawn({
        let old = old.clone();
        async move { old.renew(&[claim]).await }
    });
    soon("the next step", gate.arrived()).await;
    let taken = soon("the next step", async {
        loop {
            let next = request("job", TTL);
            if let Ok(AcquireReply::Granted(_)) = new.try_acquire(&next).await {
                break next;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let item = emulator.item("job").unwrap();
    gate.open();
    let outcome = renewal.await.unwrap();
    assert_matches!(outcome[..], [Ok(RenewReply::NotHeld)]);
    assert_eq!(emulator.item("job").unwrap(), item, "a late renewal changed the item");
    // The old holder's release changes nothing either.
    assert_eq!(old.release(&Claim::of(&holder)).await.unwrap(), ReleaseReply::NotHeld);
    assert_eq!(emulator.item("job").unwrap(), item);
    assert_eq!(new.release(&Claim::of(&taken)).await.unwrap(), ReleaseReply::Released);
}

/// One renewal of a batch hangs. The backend must return early enough for the locker to accept the other results.
#[tokio::test]
async fn one_hung_renewal_does_not_end_other_leases() {
    let emulator = Emulator::start().await;
    let store = emulator.store_with(RetryConfig::disabled(), Duration::from_secs(30));
    let ttl = Duration::from_secs(24);
    let requests: Vec<_> = (0..20).map(|n| request(&format!("job:{n}"), ttl)).collect();
    for request in &requests {
        store.try_acquire(request).await.unwrap();
    }
    let hung = requests[7].lease_id.to_string();
    emulator.proxy().always(Kind::Renew, &hung, Fault::HoldRequest(Gate::default()));
    let claims: Vec<_> = requests.iter().map(Claim::of).collect();
    // The locker renews after a third of the ttl. It then waits for a quarter of the remaining time.
    let outcomes = tokio::time::timeout(ttl * 2 / 3 / 4, store.renew(&claims)).await;
    let outcomes = outcomes.expect("the results of the batch came too late for a locker");
    for (n, outcome) in outcomes.iter().enumerate() {
        match outcome {
            Err(error) if n == 7 => assert_eq!(error.applied(), Applied::Unknown, "{error}"),
            outcome => assert_matches!(outcome, Ok(RenewReply::Held { .. }), "{n}: {outcome:?}"),
        }
    }
    // With a locker, only the lease whose renewals hang is lost.
    let seen = Seen::default();
    let store = emulator.store_with(RetryConfig::disabled(), Duration::from_secs(30));
    let lock = Locker::builder(store).add_observer(seen.clone()).ttl(Duration::from_secs(4)).build().unwrap();
    let guards = [lock.acquire("a").await.unwrap(), lock.acquire("b").await.unwrap(), lock.acquire("c").await.unwrap()];
    emulator.proxy().always(Kind::Renew, "tasklock:b", Fault::HoldRequest(Gate::default()));
    assert_eq!(soon("the next step", guards[1].lost()).await, LossReason::Unreachable);
    let renewed = |key: &str| seen.count(&format!("renewed {key} true"));
    let before = (renewed("a"), renewed("c"));
    eventually("the request", async || renewed("a") >= before.0 + 3 && renewed("c") >= before.1 + 3).await;
    assert!(guards[0].is_held() && guards[2].is_held());
}

/// Some emulators do not return the item when a condition fails. The backend then reads the item.
#[tokio::test]
async fn the_item_is_read_if_a_refusal_does_not_contain_it() {
    let emulator = Emulator::start().await;
    let (store, holder) = (emulator.store(), request("job", TTL));
    store.try_acquire(&holder).await.unwrap();
    let refuse = || emulator.proxy().next(Kind::Acquire, Fault::Answer(400, "ConditionalCheckFailedException"));
    refuse();
    emulator.proxy().reset_counts();
    let Ok(AcquireReply::Busy(busy)) = store.try_acquire(&request("job", TTL)).await else {
        panic!("the lock must be held")
    };
    assert_eq!(busy.holder.unwrap().owner.name(), "a test");
    assert_eq!(emulator.proxy().seen(), [Kind::Acquire, Kind::Read]);
    refuse();
    assert_matches!(store.try_acquire(&holder).await, Ok(AcquireReply::Granted(_)), "its own lease ID was not known");
}

/// If the SDK repeats requests, a release that finds the lock free may be a repetition, and counts as released. It does
/// not if another client has held the lock since.
#[tokio::test]
async fn a_release_after_another_holder_is_no_repetition() {
    let emulator = Emulator::start().await;
    let store = emulator.store_with(RetryConfig::standard().with_max_attempts(3), Duration::from_secs(3));
    let (lost, next) = (request("job", TTL), request("job", TTL));
    let Ok(AcquireReply::Granted(grant)) = store.try_acquire(&lost).await else { panic!("not granted") };
    let mut claim = Claim::of(&lost);
    claim.token = grant.token;
    assert!(store.revoke(&lost.key, None).await.unwrap());
    assert_matches!(store.try_acquire(&next).await, Ok(AcquireReply::Granted(_)));
    assert_eq!(store.release(&Claim::of(&next)).await.unwrap(), ReleaseReply::Released);
    assert_eq!(store.release(&claim).await.unwrap(), ReleaseReply::NotHeld);
}

/// A lease starts before its request is sent. The observed silence of another holder starts after the answer.
#[tokio::test]
async fn slow_answers_do_not_prolong_a_lease() {
    let emulator = Emulator::start().await;
    let (store, clock) = (emulator.store(), Clock::current());
    let held = request("job", TTL);
    let behind_a_gate = |kind| {
        let gate = Gate::default();
        emulator.proxy().next(kind, Fault::HoldReply(gate.clone()));
        gate
    };
    let gate = behind_a_gate(Kind::Acquire);
    let (answer, sent) = tokio::join!(store.try_acquire(&held), async {
        soon("the next step", gate.arrived()).await;
        let sent = clock.now();
        gate.open();
        sent
    });
    let Ok(AcquireReply::Granted(grant)) = answer else { panic!("not granted") };
    let Validity::Until(until) = grant.validity else { panic!("an end") };
    assert!(until <= sent.after(TTL), "an acquisition counted from its answer");

    let gate = behind_a_gate(Kind::Renew);
    let claims = [Claim::of(&held)];
    let (answers, sent) = tokio::join!(store.renew(&claims), async {
        soon("the next step", gate.arrived()).await;
        let sent = clock.now();
        gate.open();
        sent
    });
    let [Ok(RenewReply::Held { validity: Validity::Until(until), .. })] = answers[..] else { panic!("{answers:?}") };
    assert!(until <= sent.after(TTL), "a renewal counted from its answer");

    let other = emulator.store();
    let gate = behind_a_gate(Kind::Acquire);
    let waiter = request("job", TTL);
    let (_, answered) = tokio::join!(other.try_acquire(&waiter), async {
        soon("the next step", gate.arrived()).await;
        // The client cannot see a renewal during this time.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let answered = clock.now();
        gate.open();
        answered
    });
    let Ok(AcquireReply::Busy(busy)) = other.try_acquire(&waiter).await else { panic!("the lock must be held") };
    let silent = TTL - busy.retry_in.unwrap();
    assert!(silent <= clock.now().since(answered), "a silence of {silent:?} counted from before the answer");
}

/// Permanent throttling is reported as an outage, not as contention.
#[tokio::test]
async fn an_outage_is_not_reported_as_contention() {
    let emulator = Emulator::start().await;
    emulator.proxy().always(Kind::Acquire, "", Fault::Answer(400, "ThrottlingException"));
    let lock = Locker::new(emulator.store()).unwrap();
    let error = lock.key("job").patience(Duration::from_millis(200)).acquire().await.unwrap_err();
    assert!(!error.is_contended() && error.is_retryable(), "{error}");
    assert_matches!(&error, LockError::Backend(e) if matches!(refused(e), DynamoError::Throttled { .. }));
    // An error that no retry can fix is returned at once.
    emulator.proxy().clear();
    emulator.proxy().always(Kind::Acquire, "", Fault::Answer(400, "AccessDeniedException"));
    emulator.proxy().reset_counts();
    let error = lock.acquire("job").await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("page \"DynamoDB\""), "{error}");
    assert_eq!(emulator.proxy().count(Kind::Acquire), 1);
}

/// If the item of a held lock is deleted, the next renewal reports the loss. The next token is still higher.
#[tokio::test]
async fn a_deleted_item_is_a_lost_lease() {
    let emulator = Emulator::start().await;
    let builder =
        Locker::builder(emulator.store()).ttl(Duration::from_secs(9)).renew(Renew::Every(Duration::from_millis(50)));
    let lock = builder.build().unwrap();
    let guard = lock.acquire("job").await.unwrap();
    emulator.delete("tasklock:job");
    assert_eq!(soon("the next step", guard.lost()).await, LossReason::Revoked);
    let next = lock.acquire("job").await.unwrap();
    assert!(next.fencing_token() > guard.fencing_token());
}
