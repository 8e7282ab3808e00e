//! [`Network`]: counts the calls of one process, and lets the planned ones fail.

use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::backend::{BackendError, StepResult};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const LATENCY: Duration = Duration::from_millis(2);
/// Other processes may write between the two copies of a request.
const BETWEEN_COPIES: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fault {
    /// The request is lost, and the process cannot know that.
    Lost,
    /// The request is applied, and the reply is lost.
    ReplyLost,
    /// The request is applied twice, and the process receives the first reply.
    Twice,
    /// The request is applied twice, and the process receives the second reply.
    Repeated,
    /// The call fails, and the request arrives after so many seconds.
    Late(u64),
    /// From this call on, the store refuses the process for so many seconds.
    Refused(u64),
    /// The request is applied, its reply is lost, and the store then cannot be reached for so many seconds.
    Down(u64),
    /// The process dies before it sends the request.
    DiesBefore,
    /// The process dies when the request is applied.
    DiesAfter,
}

/// The longer times are longer than a lease.
pub(super) const FAULTS: [Fault; 11] = {
    use Fault::*;
    [Lost, ReplyLost, Twice, Repeated, Late(1), Late(40), Refused(3), Refused(50), Down(40), DiesBefore, DiesAfter]
};

/// The numbers of the calls that fail, each with its fault.
pub(super) type Plan = Vec<(usize, Fault)>;

#[derive(Clone, Default)]
pub(super) struct Network {
    state: Arc<Mutex<State>>,
    death: CancellationToken,
}

#[derive(Default)]
struct State {
    plan: Plan,
    calls: usize,
    swept: Option<usize>,
    /// Until then, each call has this error.
    failing: Option<(Instant, BackendError)>,
}

impl Network {
    pub(super) fn new(plan: &Plan) -> Self {
        let network = Network::default();
        network.state.lock().unwrap().plan = plan.clone();
        network
    }

    /// The number of calls that the sweep lets fail.
    pub(super) fn calls(&self) -> usize {
        let state = self.state.lock().unwrap();
        state.swept.unwrap_or(state.calls)
    }

    /// Later calls only show that the process goes on.
    #[cfg(feature = "cron")]
    pub(super) fn end_the_sweep(&self) {
        let mut state = self.state.lock().unwrap();
        state.swept = Some(state.calls);
    }

    /// Whether the first call had no fault.
    #[cfg(feature = "cron")]
    pub(super) fn has_worked(&self) -> bool {
        self.state.lock().unwrap().plan.iter().all(|(call, _)| *call > 0)
    }

    /// Whether all planned faults are of this kind.
    pub(super) fn has_only(&self, is_of_kind: impl Fn(&Fault) -> bool) -> bool {
        self.state.lock().unwrap().plan.iter().all(|(_, fault)| is_of_kind(fault))
    }

    pub(super) fn has_died(&self) -> bool {
        self.death.is_cancelled()
    }

    /// Runs the work of the process. Returns `None` if the process dies.
    pub(super) async fn live<F: Future>(&self, work: F) -> Option<F::Output> {
        self.death.run_until_cancelled(work).await
    }

    pub(super) async fn send<T, F>(&self, request: impl Fn() -> F) -> StepResult<T>
    where
        F: Future<Output = StepResult<T>> + Send + 'static,
        T: Send + 'static,
    {
        sleep(LATENCY).await;
        if self.has_died() {
            return pending().await;
        }
        let silence = Err(BackendError::unknown("no reply"));
        match self.next_fault()? {
            None => request().await,
            Some(Fault::Lost) => silence,
            Some(Fault::ReplyLost) => request().await.and(silence),
            Some(fault @ (Fault::Twice | Fault::Repeated)) => {
                let first = request().await;
                sleep(BETWEEN_COPIES).await;
                let second = request().await;
                if fault == Fault::Twice { first } else { second }
            }
            Some(Fault::Late(seconds)) => {
                let (way, late) = (sleep(Duration::from_secs(seconds)), request());
                tokio::spawn(async move { (way.await, late.await) });
                silence
            }
            Some(Fault::Refused(seconds)) => Err(self.fail_for(seconds, BackendError::fatal("no rights"))),
            Some(Fault::Down(seconds)) => {
                self.fail_for(seconds, BackendError::transient("no connection"));
                request().await.and(silence)
            }
            Some(fault @ (Fault::DiesBefore | Fault::DiesAfter)) => {
                if fault == Fault::DiesAfter {
                    _ = request().await;
                }
                self.death.cancel();
                pending().await
            }
        }
    }

    /// Calls that fail anyway are not counted, so that a second fault comes after the first one has ended.
    fn next_fault(&self) -> StepResult<Option<Fault>> {
        let mut state = self.state.lock().unwrap();
        if let Some((_, error)) = state.failing.as_ref().filter(|(until, _)| Instant::now() < *until) {
            return Err(error.clone());
        }
        state.calls += 1;
        Ok(state.plan.iter().find(|(call, _)| call + 1 == state.calls).map(|(_, fault)| *fault))
    }

    fn fail_for(&self, seconds: u64, error: BackendError) -> BackendError {
        self.state.lock().unwrap().failing = Some((Instant::now() + Duration::from_secs(seconds), error.clone()));
        error
    }
}
