//! The client's handle for one node of a quorum. The handle exists even while the node is unreachable.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tasklock_core::{
    __private::{Backoff, lock},
    backend::{Advice, BackendError, BoxFuture, Findings, Keys, StepResult},
};
use tokio::{runtime::Handle, sync::watch, task::JoinHandle, time::Instant};

use crate::{
    connection::{calls::Calls, checkup, link::Link, server::Server},
    error::{RejectedCertificate, concerns_certificate},
    protocol::quorum::{NodeAnswer, NodeStep},
};

/// The shortest and the longest backoff between attempts to connect for the first time.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The backoff before retrying releases that a node has not answered.
const REPEAT_BACKOFF: Duration = Duration::from_millis(500);
/// Maximum number of unanswered releases to remember for one node.
const MAX_UNANSWERED: usize = 4096;
/// Maximum number of releases to retry in one batch.
const MAX_REPEATED: usize = 64;
/// New steps for a node fail while the oldest step in its queue has waited longer than this.
const MAX_DELAY: Duration = Duration::from_secs(1);
pub(super) const CERTIFICATE_ADVICE: &str =
    "repair the certificate: until then, this server does not vote, so the quorum tolerates one failure less";

/// An independent server, and the task that keeps its connections open.
#[derive(Debug)]
pub(super) struct Voter {
    address: String,
    connection: Arc<Mutex<Connection>>,
    /// The result of the first connection attempt, or `None` while that attempt is running.
    first_attempt: watch::Receiver<Option<StepResult<()>>>,
    connector: JoinHandle<()>,
    unanswered: Arc<UnansweredReleases>,
    /// Counts the releases in flight: each release holds a clone.
    releasing: Arc<()>,
    runtime: Handle,
}

#[derive(Debug)]
enum Connection {
    /// The node has never been connected. The error says why.
    Pending(BackendError),
    Open(Arc<Link>, Calls<NodeStep>),
    Closed,
}

/// Releases that the node has not answered. The client retries them.
#[derive(Debug, Default)]
struct UnansweredReleases(Mutex<DueReleases>);

#[derive(Debug, Default)]
struct DueReleases {
    /// The releases to retry, each with the time by which its vote will have expired.
    steps: VecDeque<(Instant, NodeStep)>,
    /// Whether a task is retrying these releases.
    is_repeating: bool,
}

impl Voter {
    pub(super) fn start(server: Server, runtime: &Handle) -> Self {
        let address = server.address().to_string();
        let error = BackendError::transient(format!("redis at {address} is not connected yet"));
        let connection = Arc::new(Mutex::new(Connection::Pending(error)));
        let (result, first_attempt) = watch::channel(None);
        let connector = runtime.spawn(connect(server, connection.clone(), result, runtime.clone()));
        Voter {
            address,
            connection,
            first_attempt,
            connector,
            unanswered: Arc::default(),
            releasing: Arc::default(),
            runtime: runtime.clone(),
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns why this node cannot be reached, if that is known.
    pub(super) fn outage(&self) -> Option<BackendError> {
        open(&self.connection).map_or_else(Some, |(link, _)| link.outage())
    }

    pub(super) fn is_reconnecting(&self) -> bool {
        matches!(&*lock(&self.connection), Connection::Open(link, _) if link.is_reconnecting())
    }

    /// Waits briefly if this node [is reconnecting](Link::until_reconnected). Returns whether it is connected then.
    pub(super) fn until_reconnected(&self) -> BoxFuture<'static, bool> {
        let link = open(&self.connection).map(|(link, _)| link);
        Box::pin(async move {
            let Ok(link) = link else { return false };
            link.until_reconnected().await;
            link.is_open()
        })
    }

    /// Waits for the end of the first attempt to connect, and returns its result. After a failure, further attempts
    /// follow.
    pub(super) fn first_attempt(&self) -> BoxFuture<'static, StepResult<()>> {
        let mut first_attempt = self.first_attempt.clone();
        Box::pin(async move {
            let result = first_attempt.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
            result.unwrap_or_else(|| Err(BackendError::transient("redis: the attempt to connect was cancelled")))
        })
    }

    /// Sends these steps in order, and returns the answer to the last one.
    pub(super) fn send(&self, steps: Vec<NodeStep>) -> BoxFuture<'static, StepResult<NodeAnswer>> {
        let answers = self.send_all(steps);
        Box::pin(async move { answers.await.pop().unwrap_or_else(no_step) })
    }

    /// Sends these steps, and returns one answer for each, in order.
    pub(super) fn send_all(&self, steps: Vec<NodeStep>) -> BoxFuture<'static, Vec<StepResult<NodeAnswer>>> {
        let calls = calls(&self.connection);
        Box::pin(async move { submit(calls, steps).await })
    }

    /// Returns which settings of this node endanger locks. A node that is not `durable` may lose its votes in a
    /// restart.
    pub(super) fn findings(&self, durable: bool) -> BoxFuture<'static, StepResult<Findings>> {
        let link = open(&self.connection).map(|(link, _)| link);
        Box::pin(async move {
            let link = match link {
                Err(error) if concerns_certificate(&error) => {
                    return Ok(vec![Advice::new(error.to_string(), CERTIFICATE_ADVICE)].into());
                }
                link => link?,
            };
            let persist = "set it to yes, or remove `durable=true`: otherwise, a restart can lead to two holders";
            Ok(checkup::with_address(checkup::findings(&link, durable.then_some(persist)).await?, &link))
        })
    }

    pub(super) fn command(&self, command: redis::Cmd) -> BoxFuture<'static, StepResult<redis::Value>> {
        let link = open(&self.connection).map(|(link, _)| link);
        Box::pin(async move { link?.command(&command).await })
    }

    /// Returns one page of this node's keys that match `pattern`. `from` is the `next` cursor of the previous page.
    pub(super) fn scan(&self, pattern: &str, from: &str) -> BoxFuture<'static, StepResult<Keys>> {
        let link = open(&self.connection).map(|(link, _)| link);
        let pattern = pattern.to_owned();
        let from = from.to_owned();
        Box::pin(async move { link?.scan(&pattern, Some(&from)).await })
    }

    /// Ends a vote by a release or a withdrawal. If the node does not answer, retries the step in the background for up
    /// to `keep`.
    pub(super) fn release(&self, step: NodeStep, keep: Duration) -> BoxFuture<'static, StepResult<NodeAnswer>> {
        let until = Instant::now() + keep;
        let connection = self.connection.clone();
        let unanswered = self.unanswered.clone();
        let calls = calls(&connection);
        let runtime = self.runtime.clone();
        let releasing = self.releasing.clone();
        Box::pin(async move {
            let _releasing = releasing;
            let answer = submit(calls, vec![step.clone()]).await.pop().unwrap_or_else(no_step);
            if matches!(&answer, Err(error) if error.is_retryable()) && unanswered.add(until, step) {
                runtime.spawn(repeat(connection, unanswered));
            }
            answer
        })
    }

    /// Returns whether a release is in flight. Background retries do not count.
    pub(super) fn is_releasing(&self) -> bool {
        Arc::strong_count(&self.releasing) > 1
    }

    pub(super) fn close(&self) {
        self.connector.abort();
        if let Connection::Open(link, _) = std::mem::replace(&mut *lock(&self.connection), Connection::Closed) {
            link.close();
        }
    }
}

impl Drop for Voter {
    /// Leaves the link open, so that steps in progress continue.
    fn drop(&mut self) {
        self.connector.abort();
        *lock(&self.connection) = Connection::Closed;
    }
}

/// Connects, and replaces the connections when they end. Reports the result of the first attempt.
async fn connect(
    server: Server,
    connection: Arc<Mutex<Connection>>,
    first_attempt: watch::Sender<Option<StepResult<()>>>,
    runtime: Handle,
) {
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    let link = loop {
        let opened = async {
            let link = Link::open(server.clone(), None).await?;
            checkup::at_connect(&link).await.map(|()| link)
        };
        match opened.await {
            Ok(link) => break link,
            Err(error) => {
                tracing::debug!(target: "tasklock", backend = "redis-quorum", "not connected: {error}");
                // Treat every error as transient: an operator may fix the password, or the server may still be
                // starting.
                let mut pending = BackendError::transient(error.to_string());
                if concerns_certificate(&error) {
                    pending = pending.with_source(RejectedCertificate);
                }
                if !set_unless_closed(&connection, Connection::Pending(pending)) {
                    return;
                }
                if first_attempt.borrow().is_none() {
                    first_attempt.send_replace(Some(Err(error)));
                }
            }
        }
        backoff.wait().await;
    };
    if !set_unless_closed(&connection, Connection::Open(link.clone(), Calls::new(link.clone(), runtime))) {
        return;
    }
    if first_attempt.borrow().is_none() {
        first_attempt.send_replace(Some(Ok(())));
    }
    link.keep(|_| {}).await;
}

fn set_unless_closed(connection: &Mutex<Connection>, new: Connection) -> bool {
    let mut connection = lock(connection);
    let is_closed = matches!(*connection, Connection::Closed);
    if !is_closed {
        *connection = new;
    }
    !is_closed
}

impl UnansweredReleases {
    /// Remembers a release until its vote has expired. Returns whether the caller must start to [`repeat`] the
    /// releases.
    fn add(&self, until: Instant, step: NodeStep) -> bool {
        let mut releases = self.releases();
        // Skip duplicates, because core also retries a release until it is answered.
        if !releases.steps.iter().any(|(_, known)| known.is_repetition_of(&step)) {
            if releases.steps.len() == MAX_UNANSWERED {
                releases.steps.pop_front();
            }
            releases.steps.push_back((until, step));
        }
        !std::mem::replace(&mut releases.is_repeating, true)
    }

    /// Takes the next batch of releases whose votes have not expired. After `None`, the retry task must end.
    fn take(&self) -> Option<Vec<(Instant, NodeStep)>> {
        let mut releases = self.releases();
        let now = Instant::now();
        releases.steps.retain(|(until, _)| *until > now);
        releases.is_repeating = !releases.steps.is_empty();
        if !releases.is_repeating {
            releases.steps.shrink_to_fit();
        }
        let count = releases.steps.len().min(MAX_REPEATED);
        releases.is_repeating.then(|| releases.steps.drain(..count).collect())
    }

    fn releases(&self) -> MutexGuard<'_, DueReleases> {
        lock(&self.0)
    }
}

/// Retries unanswered releases, until none is left or the node is closed.
async fn repeat(connection: Arc<Mutex<Connection>>, unanswered: Arc<UnansweredReleases>) {
    let mut has_failed = true;
    loop {
        if has_failed {
            tokio::time::sleep(REPEAT_BACKOFF).await;
        }
        let Some(releases) = unanswered.take() else { return };
        let steps = releases.iter().map(|(_, step)| step.clone()).collect();
        let calls = calls(&connection);
        if matches!(&calls, Err(error) if !error.is_retryable()) {
            return;
        }
        has_failed = false;
        for ((until, step), answer) in releases.into_iter().zip(submit(calls, steps).await) {
            if matches!(answer, Err(error) if error.is_retryable()) {
                has_failed = true;
                unanswered.add(until, step);
            }
        }
    }
}

fn calls(connection: &Mutex<Connection>) -> StepResult<Calls<NodeStep>> {
    open(connection).map(|(_, calls)| calls)
}

fn open(connection: &Mutex<Connection>) -> StepResult<(Arc<Link>, Calls<NodeStep>)> {
    match &*lock(connection) {
        Connection::Pending(error) => Err(error.clone()),
        Connection::Open(link, calls) => Ok((link.clone(), calls.clone())),
        Connection::Closed => Err(BackendError::fatal("redis: the connection was closed")),
    }
}

async fn submit(calls: StepResult<Calls<NodeStep>>, mut steps: Vec<NodeStep>) -> Vec<StepResult<NodeAnswer>> {
    match calls {
        // Reject steps for a slow node. No caller waits for that node, so its queue would otherwise grow without limit.
        Ok(calls) if steps.first().is_some_and(|step| calls.behind(step) > MAX_DELAY) => {
            let error = format!("redis quorum: a node is more than {MAX_DELAY:?} behind, and gets no further requests");
            steps.iter().map(|_| Err(BackendError::transient(error.clone()))).collect()
        }
        Ok(calls) if steps.len() == 1 => match steps.pop() {
            Some(step) => vec![calls.submit(step).await],
            None => Vec::new(),
        },
        Ok(calls) => calls.submit_all(steps).await,
        Err(error) => steps.iter().map(|_| Err(error.clone())).collect(),
    }
}

fn no_step() -> StepResult<NodeAnswer> {
    Err(BackendError::fatal("redis quorum: no step was sent"))
}
