//! Repeats the checks of a session.

use std::{future::pending, sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{Instant, sleep};

use super::{check, peers};
use crate::connection::{
    info::Info,
    server::{Role, Server},
    session::Session,
    wire::HEARTBEAT,
};

/// The time between two checks during a quarantine, which may end early.
const IN_QUARANTINE: Duration = Duration::from_secs(1);
/// The time between two checks of a master that may be replaced without closing its connections.
const WITH_REPLICAS: Duration = Duration::from_secs(2);
/// How long a session serves renewals and values before a check that is likely to end it.
const BEFORE_RISKY_CHECK: Duration = Duration::from_secs(1);
/// How long a client searches for the successor of a master that lacks a replica. The replica may be gone for good.
const SEARCH: Duration = Duration::from_secs(600);

/// Checks each prefix in use, at once and then regularly. Returns the reason to reconnect.
pub(crate) async fn run(server: &Server, session: &Session) -> String {
    if !server.protection.is_on() {
        return pending().await;
    }
    if server.history.check_ends_sessions() {
        sleep(BEFORE_RISKY_CHECK).await;
    }
    let most_replicas = &session.standing.most_replicas;
    let mut had_all_replicas = Instant::now();
    loop {
        if let (Some(info), Some(endpoint)) = (check_all(server, session).await, server.single_endpoint()) {
            let in_sync = info.replicas_in_sync().unwrap_or(0);
            if in_sync >= most_replicas.load(Relaxed) || had_all_replicas.elapsed() > SEARCH {
                most_replicas.store(in_sync, Relaxed);
                had_all_replicas = Instant::now();
            } else if peers::leads_to_successor(endpoint, &info).await {
                return "the address leads to a promoted replica".to_owned();
            }
        }
        // An attempt may check the mark meanwhile, and so shorten the interval.
        let checked = Instant::now();
        while checked.elapsed() < interval(server, session) {
            sleep(IN_QUARANTINE).await;
        }
    }
}

/// Checks each prefix in use. Returns the master's last `INFO`.
pub(in crate::connection) async fn check_all(server: &Server, session: &Session) -> Option<Info> {
    let mut last = None;
    for prefix in server.history.prefixes() {
        last = check::run(server, session, &prefix).await.ok().flatten().or(last);
    }
    last
}

fn interval(server: &Server, session: &Session) -> Duration {
    match server.role {
        _ if session.standing.is_quarantined() => IN_QUARANTINE,
        Role::Watched => WITH_REPLICAS,
        Role::Single if session.standing.most_replicas.load(Relaxed) > 0 => WITH_REPLICAS,
        // An isolated master of a cluster stops by itself.
        Role::Single | Role::Node => HEARTBEAT,
    }
}
