//! Elections of a leader.

use std::{assert_matches, future::pending, time::Duration};

use tasklock::{
    LockError, LossReason, OnLost,
    locks::{Leader, Leadership, Term},
    testing::{Fault, Op, lose},
};
use tasklock_tests::{faulty, faulty_with, other};
use tokio::{
    sync::{mpsc, watch},
    task::{JoinHandle, yield_now},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

/// A candidate whose work lasts until it is cancelled. It sends each term to the test.
struct Candidate {
    leader: Leader,
    stop: CancellationToken,
    terms: mpsc::UnboundedReceiver<Term>,
    status: watch::Receiver<Leadership>,
    campaign: JoinHandle<Result<(), LockError>>,
}

impl Candidate {
    fn new(leader: Leader) -> Self {
        let (stop, (sender, terms)) = (CancellationToken::new(), mpsc::unbounded_channel());
        let (status, campaign) = (leader.watch(), leader.until(stop.clone().cancelled_owned()));
        let work = move |term: Term| {
            sender.send(term).unwrap();
            pending()
        };
        Candidate { leader, stop, terms, status, campaign: tokio::spawn(campaign.run(work)) }
    }

    async fn leads(&mut self) -> Term {
        self.terms.recv().await.expect("a term")
    }

    async fn stop(self) {
        self.stop.cancel();
        self.campaign.await.unwrap().unwrap();
        assert_matches!(*self.status.borrow(), Leadership::Idle);
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_candidate_follows_at_once() {
    let (lock, _, store) = faulty();
    let mut first = Candidate::new(lock.leader("billing"));
    let term = first.leads().await;
    let mut second = Candidate::new(other(&store).leader("billing"));
    let follows = second.status.wait_for(|status| matches!(status, Leadership::Following(Some(_)))).await.unwrap();
    assert_eq!(follows.to_string(), format!("follows {}", tasklock::inspect::Owner::this_process()));
    drop(follows);
    assert!(first.status.borrow().is_leader() && !second.status.borrow().is_leader());
    first.stop().await;
    let next = second.leads().await;
    assert!(next.fencing_token() > term.fencing_token() && !term.is_held());
    assert!(second.status.borrow().is_leader());
    second.stop().await;
    assert!(lock.inspect("billing").await.unwrap().is_free());
}

#[tokio::test(start_paused = true)]
async fn a_lost_lock_begins_a_new_term() {
    let (lock, ..) = faulty();
    let mut candidate = Candidate::new(lock.leader("billing"));
    let term = candidate.leads().await;
    assert_eq!(lose(&lock, "billing", LossReason::Revoked), 1);
    assert!(!candidate.status.borrow().is_leader(), "before the work is cancelled");
    term.cancellation_token().cancelled().await;
    assert!(candidate.leads().await.fencing_token() > term.fencing_token());
    candidate.stop().await;
}

/// A leader that steps down may finish its work first.
#[tokio::test(start_paused = true)]
async fn a_leader_steps_down_after_its_work() {
    let (lock, _, store) = faulty();
    let leader = lock.leader("billing").grace(Duration::from_secs(10));
    let (began, mut begun) = mpsc::unbounded_channel();
    let campaign = tokio::spawn(leader.until(pending::<()>()).run(move |term| {
        let began = began.clone();
        async move {
            began.send(()).unwrap();
            term.cancellation_token().cancelled().await;
            sleep(Duration::from_secs(5)).await; // finishes its work
            assert!(term.is_held());
        }
    }));
    begun.recv().await.unwrap();
    let mut next = Candidate::new(other(&store).leader("billing"));
    next.status.wait_for(|status| matches!(status, Leadership::Following(Some(_)))).await.unwrap();
    let start = tokio::time::Instant::now();
    leader.step_down().await;
    assert!(start.elapsed() >= Duration::from_secs(5), "{:?}", start.elapsed());
    next.leads().await;
    next.leader.step_down().await;
    begun.recv().await.unwrap();
    next.stop().await;
    campaign.abort();
}

#[tokio::test(start_paused = true)]
async fn work_that_ends_by_itself_begins_again_later() {
    let (lock, ..) = faulty();
    let (stop, mut terms) = (CancellationToken::new(), Vec::new());
    let campaign = lock.leader("billing").until(stop.cancelled()).run(|_| {
        terms.push(tokio::time::Instant::now());
        if terms.len() == 3 {
            stop.cancel();
        }
        yield_now()
    });
    campaign.await.unwrap();
    assert!(terms.windows(2).all(|pair| pair[1] - pair[0] >= Duration::from_secs(2)), "{terms:?}");
}

#[tokio::test(start_paused = true)]
async fn a_campaign_survives_an_outage() {
    let (lock, faults, _) = faulty();
    faults.always(Op::TryAcquire, Fault::Refuse);
    let mut candidate = Candidate::new(lock.leader("billing"));
    sleep(Duration::from_secs(60)).await;
    faults.clear();
    candidate.leads().await;
    faults.always(Op::TryAcquire, Fault::Fatal);
    lose(&lock, "billing", LossReason::Expired);
    assert_matches!(candidate.campaign.await.unwrap(), Err(LockError::Backend(_)), "a retry cannot help");
}

#[tokio::test]
async fn a_locker_that_shuts_down_ends_its_campaigns() {
    let (lock, ..) = faulty();
    let mut candidate = Candidate::new(lock.leader("billing"));
    candidate.leads().await;
    lock.shutdown().await;
    candidate.campaign.await.unwrap().unwrap();
    let wrong = lock.leader("").until(pending::<()>()).run(|_| async {}).await;
    assert_matches!(wrong, Err(LockError::InvalidKey(_)));
}

#[tokio::test(start_paused = true)]
async fn step_down_returns_when_the_campaign_ends() {
    let (lock, ..) = faulty();
    let mut candidate = Candidate::new(lock.leader("billing").grace(Duration::from_secs(10)));
    candidate.leads().await;
    let leader = candidate.leader.clone();
    let moved = tokio::spawn(async move { leader.step_down().await });
    sleep(Duration::from_secs(1)).await;
    candidate.campaign.abort();
    moved.await.unwrap();
    candidate.leader.step_down().await;
    assert_matches!(*candidate.status.borrow(), Leadership::Idle);
}

#[tokio::test(start_paused = true)]
async fn watchers_learn_of_a_loss() {
    let (lock, faults, _) = faulty();
    let mut candidate = Candidate::new(lock.leader("billing"));
    let term = candidate.leads().await;
    for op in [Op::TryAcquire, Op::Renew, Op::Release, Op::Inspect] {
        faults.always(op, Fault::Hang);
    }
    term.lost().await;
    let start = tokio::time::Instant::now();
    candidate.status.wait_for(|status| !status.is_leader()).await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
}

/// The option [`OnLost::Finish`] does not keep a service from stopping.
#[tokio::test(start_paused = true)]
async fn a_service_that_stops_ends_work_that_may_finish() {
    let (lock, ..) = faulty_with(|builder| builder.on_lost(OnLost::Finish));
    let mut candidate = Candidate::new(lock.leader("billing"));
    candidate.leads().await;
    lose(&lock, "billing", LossReason::Revoked);
    candidate.status.wait_for(|status| !status.is_leader()).await.unwrap();
    candidate.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_has_stopped_does_not_lead() {
    let (lock, ..) = faulty();
    lock.leader("billing").until(async {}).run(async |_| panic!("the work must not run")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_can_step_down_during_the_minimum_hold_of_its_locker() {
    let (lock, _, store) =
        tasklock_tests::faulty_with(|builder| builder.min_hold(Duration::from_secs(20)).wait(Duration::ZERO));
    let mut first = Candidate::new(lock.leader("billing"));
    first.leads().await;
    let mut second = Candidate::new(other(&store).leader("billing"));
    second.status.wait_for(|status| matches!(status, Leadership::Following(Some(_)))).await.unwrap();
    first.leader.step_down().await;
    second.leads().await;
}
