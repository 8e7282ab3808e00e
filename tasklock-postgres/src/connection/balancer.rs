//! Finds an address that leads to several servers: through a load balancer, or because two of its hosts accept commits.

use std::{collections::BTreeSet, sync::Arc};

use tasklock_core::backend::{Advice, StepResult};

use crate::{
    connection::{dialer::Dialer, listener::DATABASE, session::Session},
    protocol::statement::single,
};

/// The number of connections to open to a single host. With this many, 3 % of the checks miss a balancer that chooses
/// one of two servers at random.
const CONNECTIONS: usize = 6;

/// Returns the advice, if new connections reach different servers. It opens one at a time.
pub(crate) async fn advice(dialer: &Arc<Dialer>) -> StepResult<Option<Advice>> {
    let hosts = dialer.host_count();
    let mut servers = BTreeSet::new();
    // An attempt passes over a host that is a replica, or down.
    for attempt in 0..if hosts == 1 { CONNECTIONS } else { hosts } {
        let session = Session::open_from(dialer, attempt % hosts).await?;
        servers.insert(single(session.query(DATABASE).await?)?);
    }
    let change =
        "let the address lead to one primary only: otherwise, a lock can have two holders, and calls to a replica fail";
    Ok((servers.len() > 1).then(|| Advice::new(format!("the address leads to {} servers", servers.len()), change)))
}
