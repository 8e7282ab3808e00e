//! The conformance suite detects each of these defects in a backend.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
};

use tasklock::{
    Fencing, FencingToken, Locker, MemoryLock,
    backend::{
        AcquireReply, AsyncLock, BackendError, BoxFuture, Busy, Capabilities, Claim, Extensions, Grant, Intent,
        LeaseId, ReleaseReply, RenewReply, Request, Revoke, StepResult, Validity, WaitReply,
    },
    inspect::LockState,
    keys::Key,
    race::{self, Race, ViolationKind},
    testing::conformance,
};
use tasklock_tests::servers::PATIENCE;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Wrong {
    Nothing,
    /// A repeated request finds the lock of its own lease ID busy.
    ForgetsItself,
    /// A release ends the lease of any holder.
    ReleasesAnyone,
    /// Tokens start again at 1 with every grant.
    TokenResets,
    /// A withdrawn waiter stays in the wait queue.
    WithdrawLeavesQueue,
    /// `wait` never returns, though the backend declares that it notifies waiters.
    PushLost,
    /// Leases never expire, though the backend declares that they do.
    ExpiryNever,
    /// A renewal answers "held", but does not extend the lease.
    RenewDoesNothing,
    /// A renewal halves the lease, and does not report it.
    RenewShortens,
    /// A repeated request restarts the lease with the ttl of the request, even if that is shorter.
    RepeatShortens,
    /// An attempt that arrives after its withdrawal still takes effect.
    IgnoresInDoubt,
    /// A renewal succeeds for any lease ID.
    RenewsAnyone,
    /// Keys are cut at 200 bytes.
    CutsKeys,
    /// Trailing dots and spaces of a key are ignored.
    TrimsKeys,
    /// `revoke` ends the lease of any holder, not only the given one.
    RevokesAnyone,
    /// `inspect` does not count waiters. This is allowed, so the suite must pass.
    Modest,
    /// A repeated request reports a longer lease than the store has granted.
    PromisesTooMuchAgain,
    /// A try joins the wait queue.
    TryQueues,
    /// A renewal of several leases returns the outcome of the first one for all.
    OneOutcomeForAll,
    /// A release answers "released" even if no lock was held.
    AlwaysReleased,
    /// The first request of each lease ID fails with a transient error.
    FailsFirst,
}

/// The lease ID and the fencing token of the last grant of a key.
type Told = (LeaseId, Option<FencingToken>);

/// A memory store with one defect. Clones share the store.
#[derive(Clone)]
struct Bad {
    inner: MemoryLock,
    wrong: Wrong,
    capabilities: Capabilities,
    granted: Arc<Mutex<HashMap<String, Told>>>,
    failed: Arc<Mutex<HashSet<LeaseId>>>,
}

impl Bad {
    fn new(wrong: Wrong) -> Self {
        let inner = MemoryLock::new();
        let capabilities = inner.capabilities().clone();
        Bad { inner, wrong, capabilities, granted: Arc::default(), failed: Arc::default() }
    }

    fn key(&self, key: &Key) -> Key {
        let text = key.as_str();
        match self.wrong {
            Wrong::CutsKeys if text.len() > 200 => Key::new(text.chars().take(200).collect::<String>()).unwrap(),
            Wrong::TrimsKeys => Key::new(text.trim_end_matches([' ', '.'])).unwrap_or_else(|_| key.clone()),
            _ => key.clone(),
        }
    }

    fn request(&self, request: &Request) -> Request {
        let mut request = request.clone();
        request.key = self.key(&request.key);
        if self.wrong == Wrong::ExpiryNever {
            request.ttl = tasklock::Ttl::Never;
        }
        if self.wrong == Wrong::TryQueues && request.intent == Intent::Try {
            request.intent = Intent::Wait;
        }
        request
    }

    fn claim(&self, claim: &Claim) -> Claim {
        let mut claim = claim.clone();
        claim.key = self.key(&claim.key);
        claim
    }
}

impl AsyncLock for Bad {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        let request = self.request(request);
        // Only the calls that the suite retries fail, so nothing but its count of errors can notice.
        let is_retried = request.key.as_str().starts_with("tokens@");
        if self.wrong == Wrong::FailsFirst && is_retried && self.failed.lock().unwrap().insert(request.lease_id) {
            return Err(BackendError::transient("try again"));
        }
        let mut granted = self.granted.lock().unwrap().clone();
        let before = granted.get(request.key.as_str()).is_some_and(|(lease_id, _)| *lease_id == request.lease_id);
        if self.wrong == Wrong::ForgetsItself && before {
            return Ok(AcquireReply::Busy(Busy::default()));
        }
        if self.wrong == Wrong::PromisesTooMuchAgain && before {
            let token = granted[request.key.as_str()].1;
            return Ok(AcquireReply::Granted(Grant::new(token, Validity::Session)));
        }
        let mut answer = self.inner.try_acquire(&request).await?;
        if let AcquireReply::Granted(grant) = &mut answer {
            if self.wrong == Wrong::RepeatShortens && before {
                let _ = self.inner.renew(&[Claim::of(&request)]).await;
            }
            if self.wrong == Wrong::TokenResets {
                grant.token = Some(FencingToken::new(1));
            }
            granted.insert(request.key.as_str().to_owned(), (request.lease_id, grant.token));
            *self.granted.lock().unwrap() = granted;
        }
        Ok(answer)
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        let request = self.request(request);
        if self.wrong == Wrong::PushLost {
            return std::future::pending().await;
        }
        let mut wake = self.inner.wait(&request).await?;
        if let (WaitReply::Granted(grant), Wrong::TokenResets) = (&mut wake, self.wrong) {
            grant.token = Some(FencingToken::new(1));
        }
        Ok(wake)
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let mut claims: Vec<Claim> = claims.iter().map(|claim| self.claim(claim)).collect();
        match self.wrong {
            Wrong::RenewDoesNothing => {
                let mut all = Vec::new();
                for claim in &claims {
                    let holds =
                        self.granted.lock().unwrap().get(claim.key.as_str()).is_some_and(|g| g.0 == claim.lease_id);
                    let there = !self.inner.inspect(&claim.key).await.unwrap().is_free();
                    let held = RenewReply::held(Validity::Session, None);
                    all.push(Ok(if holds && there { held } else { RenewReply::NotHeld }));
                }
                return all;
            }
            Wrong::RenewShortens => {
                for claim in &mut claims {
                    claim.ttl = claim.ttl.duration().map_or(claim.ttl, |ttl| (ttl / 2).into());
                }
                let all = self.inner.renew(&claims).await;
                let misreport = |renewed| match renewed {
                    Ok(RenewReply::Held { token, .. }) => Ok(RenewReply::held(Validity::Session, token)),
                    other => other,
                };
                return all.into_iter().map(misreport).collect();
            }
            Wrong::RenewsAnyone => {
                return claims.iter().map(|_| Ok(RenewReply::held(Validity::Session, None))).collect();
            }
            Wrong::TokenResets => {
                let all = self.inner.renew(&claims).await;
                let misreport = |renewed| match renewed {
                    Ok(RenewReply::Held { validity, .. }) => Ok(RenewReply::held(validity, None)),
                    other => other,
                };
                return all.into_iter().map(misreport).collect();
            }
            Wrong::ExpiryNever => {
                for claim in &mut claims {
                    claim.ttl = tasklock::Ttl::Never;
                }
            }
            _ => {}
        }
        let all = self.inner.renew(&claims).await;
        if self.wrong == Wrong::OneOutcomeForAll {
            return all.iter().map(|_| all[0].clone()).collect();
        }
        all
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        let mut claim = self.claim(claim);
        match self.wrong {
            Wrong::ReleasesAnyone => {
                let holder = self.granted.lock().unwrap().get(claim.key.as_str()).map(|g| g.0);
                if let Some(holder) = holder {
                    let _ = self.inner.release(&Claim::for_release(claim.key.clone(), holder)).await;
                }
                return self.inner.release(&claim).await;
            }
            Wrong::WithdrawLeavesQueue => {
                let holder = self.granted.lock().unwrap().get(claim.key.as_str()).map(|g| g.0);
                if holder != Some(claim.lease_id) {
                    return Ok(ReleaseReply::NotHeld);
                }
            }
            Wrong::IgnoresInDoubt => claim.in_doubt = false,
            Wrong::AlwaysReleased => {
                let _ = self.inner.release(&claim).await;
                return Ok(ReleaseReply::Released);
            }
            _ => {}
        }
        self.inner.release(&claim).await
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        let state = self.inner.inspect(&self.key(key)).await?;
        Ok(match self.wrong {
            Wrong::Modest => LockState::new(state.holder, None),
            Wrong::TokenResets => LockState::new(
                state.holder.map(|h| Arc::new(tasklock::inspect::Holder::new(h.owner.clone()))),
                state.waiters,
            ),
            _ => state,
        })
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(())
    }

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default().with_revoke(self)
    }
}

impl Revoke for Bad {
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        let seen = if self.wrong == Wrong::RevokesAnyone { None } else { seen };
        self.inner.extensions().revoke.unwrap().revoke(key, seen)
    }
}

#[derive(PartialEq, Debug)]
enum Verdict {
    Passes,
    Fails(String),
    Hangs,
}

fn judge(wrong: Wrong) -> Verdict {
    let (done, is_done) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            runtime.block_on(async {
                let store = Bad::new(wrong);
                conformance::run_all(async || store.clone()).await;
            });
        }));
        let _ = done.send(outcome.map_err(|panic| {
            panic.downcast_ref::<String>().cloned().or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()))
        }));
    });
    match is_done.recv_timeout(PATIENCE) {
        Ok(Ok(())) => Verdict::Passes,
        Ok(Err(message)) => Verdict::Fails(message.unwrap_or_default()),
        Err(_) => Verdict::Hangs,
    }
}

#[test]
fn the_suite_detects_each_defect() {
    use Wrong::*;
    assert_eq!(judge(Nothing), Verdict::Passes);
    assert_eq!(judge(Modest), Verdict::Passes);
    let mut missed = Vec::new();
    for wrong in [
        ForgetsItself,
        ReleasesAnyone,
        TokenResets,
        WithdrawLeavesQueue,
        PushLost,
        ExpiryNever,
        RenewDoesNothing,
        RenewShortens,
        RepeatShortens,
        IgnoresInDoubt,
        RenewsAnyone,
        CutsKeys,
        TrimsKeys,
        RevokesAnyone,
        PromisesTooMuchAgain,
        TryQueues,
        OneOutcomeForAll,
        AlwaysReleased,
        FailsFirst,
    ] {
        let verdict = judge(wrong);
        println!("{wrong:?}: {verdict:?}");
        if !matches!(verdict, Verdict::Fails(_)) {
            missed.push((wrong, verdict));
        }
    }
    assert!(missed.is_empty(), "not failed: {missed:?}");
}

#[tokio::test(start_paused = true)]
async fn the_race_finds_tokens_that_do_not_rise_unless_they_are_weak() {
    for (fencing, verdict) in [(Fencing::Strong, race::Verdict::Unsafe), (Fencing::Weak, race::Verdict::NoViolation)] {
        let mut store = Bad::new(Wrong::TokenResets);
        store.capabilities.fencing = fencing;
        let race = Race::start([(); 3].map(|()| Locker::new(store.clone()).unwrap())).unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let report = race.finish().await;
        assert_eq!(report.verdict(), verdict, "{report:#?}");
        assert!(report.violations.iter().all(|violation| violation.kind == ViolationKind::StaleToken), "{report:#?}");
    }
}
