//! The findings of `tasklock doctor`.

use std::sync::Arc;

use futures_util::future::join_all;
use tasklock_core::backend::Findings;
use tokio::sync::Mutex;

use crate::{
    config::EtcdConfig,
    connection::{
        Cluster,
        link::{Link, with_timeout},
        socket::{self, Endpoint},
    },
    error::{COMPACT_HINT, Failure, Kind, REPLACE_MEMBER_HINT},
    protocol::{
        self,
        messages::{Range, Status},
    },
};

/// The number of revisions from which `doctor` reports a missing compaction. A cluster with fewer revisions may still
/// be waiting for its first compaction.
const MANY_REVISIONS: i64 = 5_000;

/// The status that one member reports. Newer versions of etcd show their status only to root.
struct MemberStatus {
    /// The bytes of the database, and its quota.
    size: Option<(u64, u64)>,
    /// The alarms of all members, or `None` if the user may not read the status.
    alarms: Option<String>,
}

pub(super) async fn findings(cluster: &Cluster) -> Result<Findings, Failure> {
    let config = &cluster.config;
    let mut findings = Findings::default();
    let mut alarms = None;
    let hosts = join_all((0..config.members.len()).map(|index| states(config, index))).await;
    for (member, state) in
        config.members.iter().zip(hosts).flat_map(|(it, all)| all.into_iter().map(move |one| (it, one)))
    {
        let MemberStatus { size, alarms: shown } = match state {
            Ok(state) => state,
            Err(failure) => {
                findings.advise(failure.text(), "repair this member, or remove it from the address");
                continue;
            }
        };
        alarms = alarms.max(shown);
        match size {
            Some((used, quota)) if used >= quota / 5 * 4 => findings.advise(
                format!("the database of {} has {} KiB, and its quota is {} KiB", member.shown, used >> 10, quota >> 10),
                "compact and defragment it, or raise `--quota-backend-bytes`; a full database grants and renews no lock",
            ),
            Some(_) => {}
            None => findings.skip(
                format!("the free space in the database of {}", member.shown),
                "`GET /metrics` on the client port or on `http_port`; from etcd 3.6 on, the role root also works",
            ),
        }
    }
    for (alarm, repair) in [("NOSPACE", COMPACT_HINT), ("CORRUPT", REPLACE_MEMBER_HINT)] {
        if alarms.as_ref().is_some_and(|alarms| alarms.contains(alarm)) {
            findings.advise(format!("alarm {alarm}"), format!("{repair}; until then, etcd refuses all writes"));
        }
    }
    match cluster.call(&Range { revision: 1, ..protocol::read(config.folder.key("")) }).await {
        Ok(reply) if reply.header.revision >= MANY_REVISIONS => findings.advise(
            format!("none of {} revisions was compacted", reply.header.revision),
            "start etcd with `--auto-compaction-retention=1h`; each renewal adds a revision, until the database is full",
        ),
        Err(failure) if failure.kind != Kind::Compacted => return Err(failure),
        _ => {}
    }
    // An alarm also refuses this write.
    match cluster.call(&protocol::trial_write(&config.folder)).await {
        Err(failure) if failure.kind == Kind::Denied => {
            findings.advise(
                "the user may not write",
                format!("{}; without it, no lock is granted", config.permission_hint()),
            );
            if alarms.is_none() {
                findings.skip("the alarms of the cluster", "the right to write, or the role root");
            }
        }
        Err(failure) if alarms.is_none() => findings.advise(failure.text(), "repair the cluster: it refuses writes"),
        _ => {}
    }
    Ok(findings)
}

/// Returns the status at each IP address of a host. If an address works, only addresses of the same IP version are
/// reported, because many hosts listen on only IPv4 or only IPv6.
async fn states(config: &Arc<EtcdConfig>, index: usize) -> Vec<Result<MemberStatus, Failure>> {
    let endpoints = match with_timeout(config, &config.members[index], socket::resolve(config, index)).await {
        Ok(endpoints) => endpoints,
        Err(failure) => return vec![Err(failure)],
    };
    let states = join_all(endpoints.iter().map(|endpoint| state(config, *endpoint))).await;
    let states: Vec<_> = endpoints.iter().map(|endpoint| endpoint.address.is_ipv4()).zip(states).collect();
    let version = states.iter().find(|(_, state)| state.is_ok()).map(|(is_ipv4, _)| *is_ipv4);
    let of_version = states.into_iter().filter(|(is_ipv4, _)| version.is_none_or(|version| version == *is_ipv4));
    of_version.map(|(_, state)| state).collect()
}

async fn state(config: &Arc<EtcdConfig>, endpoint: Endpoint) -> Result<MemberStatus, Failure> {
    let link = Link::open(config.clone(), endpoint, &Mutex::new(())).await?;
    let status = match with_timeout(config, link.member(), link.call(&Status {})).await {
        Err(failure) if failure.kind == Kind::Denied => None,
        status => Some(status?),
    };
    let used = status.as_ref().map(|status| status.db_size);
    let quota = status.as_ref().and_then(|status| u64::try_from(status.db_size_quota).ok()).filter(|quota| *quota > 0);
    let mut size = used.zip(quota);
    if size.is_none() {
        let page =
            with_timeout(config, link.member(), async { Ok(socket::get(config, endpoint, "/metrics").await) }).await;
        let text = page.ok().flatten().map(|page| page.text).unwrap_or_default();
        let used = used.or_else(|| metric(&text, "etcd_mvcc_db_total_size_in_bytes "));
        size = used.zip(metric(&text, "etcd_server_quota_backend_bytes "));
    }
    Ok(MemberStatus { size, alarms: status.map(|status| status.errors.concat()) })
}

/// Returns the value of a metric in bytes. A negative quota means no limit, so a value that is not positive becomes
/// `u64::MAX`.
fn metric(metrics: &str, name: &str) -> Option<u64> {
    let bytes = metrics.lines().find_map(|line| line.strip_prefix(name))?.parse::<f64>().ok()?;
    Some(if bytes > 0.0 { bytes as u64 } else { u64::MAX })
}
