//! The commands of one check.

use std::time::{Duration, Instant};

use redis::{Cmd, Value};
use tasklock_core::backend::{BackendError, StepResult};
use tokio::time::sleep;

use super::peers;
use crate::{
    config::protection::Eviction,
    connection::{
        info::Info,
        server::{Role, Server},
        session::Session,
    },
    error,
    layout::{keys::mark_of, slot::Slot},
    protocol::{
        mark::{self, Cause, Finding, Question},
        reply::text,
    },
};

/// The interval between two checks of a server that has just started.
const YOUNG_INTERVAL: Duration = Duration::from_millis(100);
/// A server is young for 2 s. If it stays so for this time, its uptime is wrong.
const LONGEST_YOUTH: Duration = Duration::from_secs(3);
/// The length of a node's ID in a cluster.
const ID_LENGTH: usize = 40;

/// What a master has answered.
pub(super) struct Report {
    pub(super) info: Info,
    pub(super) finding: Finding,
    /// The command that counts the server's evictions, if they must be watched.
    pub(super) count: Option<Cmd>,
}

/// Updates the mark of this prefix, and returns what it shows. Waits for a server that has just started.
pub(super) async fn run(server: &Server, session: &Session, prefix: &str) -> StepResult<Report> {
    let mut question = Question {
        key: mark_of(prefix, None),
        seen: server.history.of(prefix).run_id,
        awaits_replicas: server.replicas.is_some(),
        allows_eviction: server.protection.eviction == Eviction::Allow,
        ..Question::default()
    };
    if server.role == Role::Node {
        let (node, slot) = node_and_lowest_slot(session).await?;
        question.key = mark_of(prefix, Some(slot));
        question.node = Some(node);
    }
    let (info, finding) = final_finding(server, session, &mut question).await?;
    let is_watched = info.may_evict().is_some() && server.protection.eviction == Eviction::Watch;
    let count = is_watched.then(|| question.count_evictions());
    // Try the count before any attempt carries it. If it ended the connection there, that would look like an outage.
    if let Some(count) = count.as_ref().filter(|_| session.standing.count_evictions(prefix).is_none())
        && let Err(error) = query(session, count).await
        && error::is_unanswered(&error)
    {
        return Err(error);
    }
    Ok(Report { info, finding, count })
}

/// Calls the script until it needs no further input.
async fn final_finding(server: &Server, session: &Session, question: &mut Question) -> StepResult<(Info, Finding)> {
    let mut young_since = None;
    loop {
        let sent = Instant::now();
        let answer = query(session, &question.command()).await?;
        let (info, finding) = mark::parse(&answer).ok_or_else(|| unexpected("EVAL"))?;
        let info = Info::of(info);
        match &finding {
            Finding::Hidden if question.info.is_none() => {
                question.info = Some(Info::of(&query(session, &redis::cmd("INFO")).await?).0);
            }
            Finding::Young => {
                if sent > *young_since.get_or_insert_with(Instant::now) + LONGEST_YOUTH {
                    return Err(BackendError::fatal("redis: the server's uptime does not rise"));
                }
                sleep(YOUNG_INTERVAL).await;
                question.info = None;
            }
            Finding::Loss { cause: cause @ Cause::Failover { former_run_id }, ago, .. }
                if *ago < peers::quarantine_after(server, session, cause) && question.lossless.is_none() =>
            {
                if !peers::follows_without_loss(server, &info, former_run_id).await {
                    return Ok((info, finding));
                }
                question.lossless = Some(former_run_id.clone());
            }
            _ => return Ok((info, finding)),
        }
    }
}

/// Asks the node itself, because all clients must agree on the slot, and a routing table may be stale.
async fn node_and_lowest_slot(session: &Session) -> StepResult<(String, Slot)> {
    let (id, ranges) = tokio::join!(node_id(session), cluster(session, "SLOTS"));
    let (id, ranges) = (id?, ranges?);
    let range = |range: &Value| match range.as_sequence()? {
        [Value::Int(first), _, Value::Array(master), ..] => {
            Some((usize::try_from(*first).ok()?, text(master.get(2)?)?))
        }
        _ => None,
    };
    let ranges: Vec<_> = ranges.as_sequence().unwrap_or_default().iter().filter_map(range).collect();
    // A node without slots redirects the check.
    let lowest = ranges.iter().filter(|(_, master)| *master == id).map(|(first, _)| *first).min().unwrap_or(0);
    let slot = Slot::at(lowest).filter(|_| !ranges.is_empty()).ok_or_else(|| unexpected("CLUSTER SLOTS"))?;
    Ok((id, slot))
}

/// Returns the node's ID. Some hosted services lack `CLUSTER MYID`, but have `CLUSTER NODES`.
async fn node_id(session: &Session) -> StepResult<String> {
    let is_id = |id: &String| id.len() == ID_LENGTH;
    let failure = match cluster(session, "MYID").await.map(|answer| text(&answer).filter(is_id)) {
        Ok(Some(id)) => return Ok(id),
        Ok(None) => unexpected("CLUSTER MYID"),
        Err(error) if error.is_retryable() => return Err(error),
        Err(error) => error,
    };
    match cluster(session, "NODES").await {
        Ok(nodes) => own_id_in(&Info::of(&nodes).0).ok_or(failure),
        Err(error) if error.is_retryable() => Err(error),
        // The documented user may not run this command, so its rejection says nothing about the server.
        Err(_) => Err(failure),
    }
}

/// Reads the answer to `CLUSTER NODES`, in which each line begins with an ID, an address and flags.
fn own_id_in(nodes: &str) -> Option<String> {
    let is_own = |line: &&str| line.split(' ').nth(2).is_some_and(|flags| flags.contains("myself"));
    Some(nodes.lines().find(is_own)?.split(' ').next()?.to_owned())
}

async fn cluster(session: &Session, subcommand: &str) -> StepResult<Value> {
    query(session, redis::cmd("CLUSTER").arg(subcommand)).await
}

async fn query(session: &Session, command: &Cmd) -> StepResult<Value> {
    session.commands.query(command).await.map_err(error::failed)
}

/// The error is permanent, because a server that answers differently from Redis will go on doing so.
fn unexpected(command: &str) -> BackendError {
    BackendError::fatal(format!("redis: the server sent an unexpected reply to {command}"))
}
