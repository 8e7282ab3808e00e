//! Notices that a single address has moved to a new master, while the old master still answers.
//!
//! To its clients, an abandoned master looks like a master whose replica is missing: writes get no confirmation, or
//! `min-replicas-to-write` rejects them. Reconnecting would only add load to that outage, so the client keeps its
//! session and writes a probe key through a second connection. The session ends only if the write succeeds there and
//! fails on the session's own connection. Sentinel and Cluster announce their new masters, so they need no probe.

use std::{future::pending, slice, time::Duration};

use redis::{Cmd, Value};
use tasklock_core::{
    __private::Backoff,
    backend::{LeaseId, StepResult},
};
use tokio::time::sleep;

use crate::{
    config::replicas::Replicas,
    connection::{
        confirmation::{Confirmer, Tentative},
        endpoint::Endpoint,
        server::Server,
        session::Session,
    },
    error,
    layout::keys::probe_key,
    protocol::call::{ScriptForm, ScriptStep},
};

/// The time from a failed write to the first probe.
const FIRST_BACKOFF: Duration = Duration::from_secs(3);
/// The backoffs between two probes.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));
/// The ttl of the probe key. Only the success of the write matters, so the key expires at once.
const PROBE_MS: u32 = 1;

/// Signals a write that was rejected for lack of replicas, and derives the session's probe key from this step's key.
///
/// An ACL may allow only the keys of one prefix, and the link does not know that prefix.
pub(super) fn note_answer<S: ScriptStep>(session: &Session, step: &S, answer: &StepResult<S::Answer>) {
    match answer {
        Err(error) if error::lacks_replicas(error) => session.failed_write.notify_one(),
        // The replicas may still fail to confirm this step, so prepare the probe key.
        Ok(_) if session.confirmer.is_some() => {}
        _ => return,
    }
    if session.probe_key.get().is_some() {
        return;
    }
    let command = S::command(slice::from_ref(step), ScriptForm { is_whole: false, awaits_replicas: false });
    // The keys follow `EVALSHA`, the hash and their number.
    if let Some(redis::Arg::Simple(key)) = command.args_iter().nth(3) {
        _ = session.probe_key.set(probe_key(&String::from_utf8_lossy(key), LeaseId::fresh()));
    }
}

/// Waits until writes succeed on a new connection to the address but fail on this session. Returns the reason to
/// reconnect.
pub(super) async fn appears(server: &Server, session: &Session) -> String {
    let Some(endpoint) = server.single_endpoint() else { return pending().await };
    loop {
        session.failed_write.notified().await;
        sleep(FIRST_BACKOFF).await;
        let Some(key) = session.probe_key.get() else { continue };
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        while !can_write_here(session, key).await {
            // This master is probed again, because its missing replica may return at any moment.
            if can_write_anew(endpoint, server.replicas, key).await && !can_write_here(session, key).await {
                return "this master lacks replicas, and the address leads to another one".to_owned();
            }
            backoff.wait().await;
        }
    }
}

async fn can_write_anew(endpoint: &Endpoint, replicas: Option<Replicas>, key: &str) -> bool {
    let Some(Replicas { count, limit_ms }) = replicas else { return endpoint.ask(&[write(key)]).await.is_ok() };
    let wait = redis::cmd("WAIT").arg(count).arg(limit_ms).clone();
    let answers = endpoint.ask(&[write(key), wait]).await.unwrap_or_default();
    matches!(answers[..], [_, Value::Int(answered)] if answered >= count.into())
}

async fn can_write_here(session: &Session, key: &str) -> bool {
    session.commands.query(&write(key)).await.is_ok()
        && Tentative::new(Ok(()), session.confirmer.as_ref().map(Confirmer::request)).confirmed().await.is_ok()
}

fn write(key: &str) -> Cmd {
    redis::cmd("SET").arg(key).arg("").arg("PX").arg(PROBE_MS).clone()
}
