//! Decides which cluster an address means. A member that has lost its data may have started a cluster of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tasklock_core::__private::warn;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout, timeout_at},
};

use super::{
    link::{Identity, Link, with_timeout},
    socket::{Endpoint, resolve},
};
use crate::{
    config::EtcdConfig,
    error::{Failure, Kind},
    protocol::messages::Status,
};

/// How long to wait for an unresponsive host, as long as all answers so far agree.
const VOTE_TIMEOUT: Duration = Duration::from_millis(500);

/// The members that have answered, by their clusters. A member with two addresses has one vote.
type Votes = BTreeMap<u64, BTreeSet<u64>>;

/// Returns the cluster of most hosts, or `None` if the server has no ID. `first` is the connection that works.
pub(super) async fn decide(config: &Arc<EtcdConfig>, first: &Link) -> Result<Option<u64>, Failure> {
    let Some(Identity { cluster, member }) = first.identity() else { return Ok(None) };
    let mut votes = Votes::from([(cluster, [member].into())]);
    let mut is_complete = true;
    let hosts = join_all((0..config.members.len()).map(|index| timeout(VOTE_TIMEOUT, resolve(config, index)))).await;
    let endpoints: Vec<_> = hosts.into_iter().flatten().flatten().flatten().collect();
    let voters = endpoints.len().max(config.members.len());
    let others = endpoints.into_iter().filter(|endpoint| endpoint.address != first.endpoint.address);
    let mut answers: FuturesUnordered<_> = others.map(|endpoint| identify(config, endpoint)).collect();
    let end = Instant::now() + VOTE_TIMEOUT;
    while votes.values().all(|members| 2 * members.len() <= voters) {
        let answer = if votes.len() > 1 { Ok(answers.next().await) } else { timeout_at(end, answers.next()).await };
        match answer {
            Ok(Some(Some(Identity { cluster, member }))) => _ = votes.entry(cluster).or_default().insert(member),
            Ok(Some(None)) => is_complete = false,
            Ok(None) | Err(_) => break,
        }
    }
    let most = votes.values().map(BTreeSet::len).max();
    votes.retain(|_, members| Some(members.len()) == most);
    if votes.len() == 1 {
        if most.is_some_and(|most| 2 * most < config.members.len()) {
            warn(format_args!(
                "etcd at {}: most hosts have not confirmed the cluster of this client: check them, or set `cluster_id=`",
                config.shown
            ));
        }
        return Ok(votes.into_keys().next());
    }
    let clusters: Vec<_> = votes.keys().map(|id| format!("{id:x}")).collect();
    let text = format!(
        "the hosts belong to {} clusters ({}), and each would grant the same lock: name members of one cluster, or choose \
         one with `cluster_id=`",
        clusters.len(),
        clusters.join(", ")
    );
    // A host that has not answered may still break the tie.
    Err(Failure::new(if is_complete { Kind::Invalid } else { Kind::Refused }, &config.shown, text))
}

/// Returns the IDs of the member at this endpoint and of its cluster. Uses `Status`, which needs no leader, and in most
/// versions no login.
async fn identify(config: &Arc<EtcdConfig>, endpoint: Endpoint) -> Option<Identity> {
    let without_login = async {
        let link = Link::connect(config.clone(), endpoint).await?;
        link.call(&Status {}).await.map(|_| link)
    };
    match with_timeout(config, &config.members[endpoint.index], without_login).await {
        Err(failure) if matches!(failure.kind, Kind::LoggedOut | Kind::Denied | Kind::Invalid) => {
            Link::open(config.clone(), endpoint, &Mutex::new(())).await.ok()?.identity()
        }
        link => link.ok()?.identity(),
    }
}
