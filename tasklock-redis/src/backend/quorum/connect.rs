//! Connects to the servers of a quorum, and initializes new servers so that they vote at once.

use std::{collections::HashMap, time::Duration};

use tasklock_core::{
    __private::warn,
    LockError, Locker,
    backend::{BackendError, StepResult},
};

use super::{
    lock::QuorumLock,
    node::{CERTIFICATE_ADVICE, Voter},
    tally::majority,
};
use crate::{
    config::quorum::QuorumConfig,
    error::concerns_certificate,
    protocol::{
        format::DEFAULT_PREFIX,
        quorum::{NodeAnswer, StepKind, VoteKey},
    },
};

/// After a majority has connected, the client waits this long for the other nodes, because they may report wrong
/// settings.
const GRACE: Duration = Duration::from_millis(250);

impl QuorumConfig {
    /// Connects to the servers. A majority must be available, and the others may follow later. Build the locker on the
    /// same tokio runtime.
    ///
    /// A server whose certificate is rejected counts as unavailable, and causes a warning.
    ///
    /// # Errors
    ///
    /// - [`LockError::Backend`] if there is no majority, if a server rejects the credentials or has no such database,
    ///   or if two addresses lead to one server.
    /// - [`LockError::InvalidUrl`] if certificates cannot be read.
    /// - [`LockError::NoRuntime`] outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the connections are closed.
    pub async fn connect(self) -> Result<QuorumLock, LockError> {
        let lock = QuorumLock::start(self.with_timeout()?)?;
        wait_for_majority(&lock).await?;
        check_nodes_differ(&lock).await?;
        Ok(lock)
    }

    /// Lets new servers vote at once, and returns how many servers were new. Call this once, before the first use.
    ///
    /// **Do not call this after you have replaced a server.** Holders may still rely on votes of the old server, so the
    /// new one must wait for `max_ttl`.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`] if a server does not answer. The other servers may vote nevertheless.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, some servers may already be initialized. You can call `found` again.
    pub async fn found(self) -> Result<usize, LockError> {
        let lock = QuorumLock::start(self.with_timeout()?)?;
        let mut not_connected = None;
        lock.round(Voter::first_attempt)
            .receive(Duration::MAX, |_, result| {
                not_connected = result.err().or(not_connected.take());
                false
            })
            .await;
        let step = lock.step(StepKind::Found, VoteKey::of_node(), None);
        let mut answers = Vec::new();
        lock.send(&step)
            .receive(lock.timeout, |_, answer| {
                answers.push(answer);
                false
            })
            .await;
        if let Some(error) = not_connected {
            return Err(error.into());
        }
        let unanswered = || BackendError::unknown("redis quorum: a node did not answer: call `found` again");
        answers.resize_with(lock.nodes.len(), || Err(unanswered()));
        let answers = answers.into_iter().collect::<StepResult<Vec<_>>>()?;
        Ok(answers.iter().filter(|answer| **answer == NodeAnswer::Yes).count())
    }
}

impl QuorumLock {
    /// Connects to the servers of `url`, and builds a locker with default settings.
    ///
    /// For other settings, pass the result of [`QuorumConfig::connect`] to [`Locker::builder`].
    ///
    /// # Errors
    ///
    /// As [`QuorumConfig::from_url`] and [`QuorumConfig::connect`]. [`LockError::InvalidOption`] also if `max_ttl` is
    /// below 30 s, the default ttl.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the connections are closed.
    pub async fn connect(url: impl AsRef<str>) -> Result<Locker, LockError> {
        let backend = QuorumConfig::from_url(url.as_ref())?.connect().await?;
        backend.check_format(DEFAULT_PREFIX).await?;
        Locker::new(backend)
    }

    /// Checks that no later version of tasklock has changed the format of the locks with this prefix.
    ///
    /// `tasklock::connect` and `tasklock::from_env` call this method. Without the call, the first lock makes the check.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`] if the store has a later format. If the store does not answer, the first lock repeats the
    /// check.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the first lock repeats the check.
    #[doc(hidden)]
    pub async fn check_format(&self, prefix: &str) -> Result<(), LockError> {
        Ok(self.format.at_connect(prefix, |marker| self.read_marker(marker, GRACE)).await?)
    }
}

/// Waits until a majority has connected. A wrong setting of a single node, such as its password, is an error
/// nevertheless. A rejected certificate then only causes a warning, because certificates expire without any change.
async fn wait_for_majority(lock: &QuorumLock) -> StepResult<()> {
    let needed = majority(lock.nodes.len());
    let mut round = lock.round(Voter::first_attempt);
    let mut connected = 0;
    let mut unavailable = None;
    let mut wrong_setting = None;
    let mut certificate_errors = Vec::new();
    let mut note = |result: StepResult<()>| {
        match result {
            Ok(()) => connected += 1,
            Err(error) if error.is_retryable() => unavailable = Some(error),
            Err(error) if concerns_certificate(&error) => certificate_errors.push(error),
            Err(error) => wrong_setting = Some(error),
        }
        wrong_setting.is_some() || connected >= needed
    };
    round.receive(Duration::MAX, |_, result| note(result)).await;
    round
        .receive(GRACE, |_, result| {
            note(result);
            false
        })
        .await;
    if let Some(error) = wrong_setting {
        return Err(error);
    }
    if connected >= needed {
        certificate_errors.iter().for_each(|error| warn(format_args!("{error}; {CERTIFICATE_ADVICE}")));
        return Ok(());
    }
    if let Some(error) = certificate_errors.pop() {
        return Err(error);
    }
    let nodes = lock.nodes.len();
    let why = unavailable.map_or_else(String::new, |error| error.to_string());
    Err(BackendError::transient(format!(
        "redis quorum: {connected} of {nodes} nodes can be reached, and {needed} are needed; {why}"
    )))
}

/// Fails if two addresses lead to the same server, which would have two votes.
async fn check_nodes_differ(lock: &QuorumLock) -> StepResult<()> {
    let step = lock.step(StepKind::Hello, VoteKey::of_node(), None);
    let mut nodes = HashMap::new();
    let mut same = None;
    lock.send(&step)
        .receive(lock.timeout, |node, answer| {
            if let Ok(NodeAnswer::Hello { run_id }) = answer {
                same = same.or(nodes.insert(run_id, node).map(|other| [other, node]));
            }
            same.is_some()
        })
        .await;
    let Some([one, two]) = same.map(|nodes| nodes.map(|node| lock.nodes[node].address())) else { return Ok(()) };
    Err(BackendError::fatal(format!(
        "redis quorum: {one} and {two} are the same server, which would vote twice: name each server once"
    )))
}
