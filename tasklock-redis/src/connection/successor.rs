//! Notices that a single address has moved to a new master, while the old master still answers.
//!
//! To its clients, an abandoned master looks like one whose replica is missing: no write is confirmed. A new connection would only
//! add load to that outage, so the session stays. It writes a key through a second connection instead, and ends only if that write
//! is confirmed while its own is not. Sentinel and Cluster name their new masters themselves.

use std::{future::pending, time::Duration};

use redis::{Cmd, Value};
use tasklock_core::{__private::connect::Pauses, backend::LeaseId};
use tokio::time::sleep_until;

use crate::{
    config::replicas::Replicas,
    connection::{
        confirmation::{Confirmer, Tentative},
        endpoint::Endpoint,
        server::Server,
        session::Session,
    },
    layout::probe_key,
    protocol::call::{ScriptCall, ScriptForm, ScriptStep},
};

/// The time without a confirmation before the first probe.
const UNCONFIRMED: Duration = Duration::from_secs(3);
/// The pauses between two probes.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));
/// Only the write counts, so its key expires at once.
const PROBE_MS: u32 = 1;

/// Notes a key next to that of this call. An ACL may allow only the keys of one prefix, which the link does not know.
pub(super) fn note_key<S: ScriptStep>(confirmer: &Confirmer, call: &ScriptCall<'_, S>) {
    if !confirmer.is_failing() || confirmer.probe_key.get().is_some() {
        return;
    }
    let command = S::command(call.steps, ScriptForm { is_whole: false, awaits_replicas: true });
    // The keys follow `EVALSHA`, the hash and their number.
    if let Some(redis::Arg::Simple(key)) = command.args_iter().nth(3) {
        _ = confirmer.probe_key.set(probe_key(&String::from_utf8_lossy(key), LeaseId::fresh()));
    }
}

/// Returns the reason once the address leads to a master whose writes are confirmed, and this session does not.
pub(super) async fn appears(server: &Server, session: &Session) -> String {
    let (Some(endpoint), Some(replicas), Some(confirmer)) =
        (server.single_endpoint(), server.replicas, &session.confirmer)
    else {
        return pending().await;
    };
    let mut failing_since = confirmer.failing_since.clone();
    loop {
        let Ok(Some(since)) = failing_since.wait_for(Option::is_some).await.map(|since| *since) else {
            return pending().await;
        };
        sleep_until(since + UNCONFIRMED).await;
        let mut pauses = Pauses::new(PAUSES.0, PAUSES.1);
        while *failing_since.borrow() == Some(since) {
            if let Some(key) = confirmer.probe_key.get() {
                // In this order, because the missing replica of this master may return at any moment.
                if is_confirmed_anew(endpoint, replicas, key).await && !is_confirmed_here(session, confirmer, key).await
                {
                    return "this master has no confirmations, and the address leads to another one".to_owned();
                }
            }
            pauses.wait().await;
        }
    }
}

async fn is_confirmed_anew(endpoint: &Endpoint, Replicas { count, limit_ms }: Replicas, key: &str) -> bool {
    let wait = redis::cmd("WAIT").arg(count).arg(limit_ms).clone();
    let answers = endpoint.ask(&[write(key), wait]).await.unwrap_or_default();
    matches!(answers[..], [_, Value::Int(answered)] if answered >= count.into())
}

async fn is_confirmed_here(session: &Session, confirmer: &Confirmer, key: &str) -> bool {
    session.commands.query(&write(key)).await.is_ok()
        && Tentative::new(Ok(()), Some(confirmer.request())).confirmed().await.is_ok()
}

fn write(key: &str) -> Cmd {
    redis::cmd("SET").arg(key).arg("").arg("PX").arg(PROBE_MS).clone()
}
