//! Detects an address that leads to several servers, such as a load balancer. Each of those servers would grant the
//! same lock.
//!
//! A few new connections read the `run_id` of their server. Different IDs prove nothing yet, because a proxy may
//! forward `INFO` to any of its shards. So the check then writes a key, and looks for it on further connections.

use std::collections::BTreeSet;

use redis::{Cmd, Value};
use tasklock_core::backend::{Advice, LeaseId, StepResult};

use crate::{
    connection::{endpoint::Endpoint, info::Info, link::Link},
    layout::keys::Marker,
};

/// Number of probe connections. With this many, 2 % of the checks miss a balancer that picks one of two servers at
/// random.
const CONNECTIONS: usize = 6;
/// The ttl of the probe key, so that the key expires if the check is cancelled.
const PROBE_MS: u32 = 30_000;
const CHANGE: &str = "let the address lead to one master only, or use Sentinel, Cluster or a quorum: otherwise, a lock can have two \
                      holders, and calls to a replica fail";

/// Returns the advice, if the address of this link leads to several servers. `marker` has a prefix that the user may
/// write to.
pub(crate) async fn advice(link: &Link, marker: Option<&Marker>) -> StepResult<Option<Advice>> {
    // Skip the check if `INFO` fails. Another check reports that failure.
    let (Some(endpoint), Ok(own)) = (link.server.single_endpoint(), Info::read(link).await) else { return Ok(None) };
    let mut servers = vec![own];
    servers.extend(on_new_connections(endpoint, redis::cmd("INFO")).await?.iter().map(Info::of));
    let ids: BTreeSet<_> = servers.iter().filter_map(|server| server.field("run_id")).collect();
    if ids.len() < 2 {
        return Ok(None);
    }
    let found = format!("the address leads to {} servers", ids.len());
    if servers.iter().any(Info::is_replica) {
        return Ok(Some(Advice::new(format!("{found}, among them a replica"), CHANGE)));
    }
    let Some(marker) = marker else { return Ok(None) };
    let key = marker.probe(LeaseId::fresh());
    link.command(redis::cmd("SET").arg(&key).arg("").arg("PX").arg(PROBE_MS)).await?;
    let values = on_new_connections(endpoint, redis::cmd("GET").arg(&key).clone()).await?;
    link.command(redis::cmd("DEL").arg(&key)).await?;
    Ok(values.contains(&Value::Nil).then(|| Advice::new(format!("{found}, which do not share their keys"), CHANGE)))
}

/// Runs the command on `CONNECTIONS` new connections. Opens them in turn, so that the server needs only one spare
/// connection.
async fn on_new_connections(endpoint: &Endpoint, command: Cmd) -> StepResult<Vec<Value>> {
    let commands = [command];
    let mut answers = Vec::new();
    for _ in 0..CONNECTIONS {
        answers.extend(endpoint.ask(&commands).await?);
    }
    Ok(answers)
}
