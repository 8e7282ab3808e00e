//! The findings of `tasklock doctor`.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join_all;
use tasklock_core::backend::Advice;

use crate::{
    config::EtcdConfig,
    connection::{
        Cluster,
        link::{Link, within},
        socket,
    },
    error::{COMPACT, Failure, Kind, REPLACE_MEMBER},
    protocol::{
        self,
        messages::{Range, Status, StatusReply},
    },
};

/// A younger cluster may still be waiting for its first compaction.
const MANY_REVISIONS: i64 = 5_000;

pub(super) async fn advice(cluster: &Cluster) -> Result<Vec<Advice>, Failure> {
    let (config, mut advice) = (&cluster.config, Vec::new());
    let (mut clusters, mut alarms) = (BTreeSet::new(), String::new());
    let states = join_all((0..config.members.len()).map(|index| status(config, index))).await;
    for (member, status) in config.members.iter().zip(states) {
        match status {
            Ok(status) => {
                clusters.insert(status.header.cluster_id);
                alarms.extend(status.errors);
                let quota = u64::try_from(status.db_size_quota).unwrap_or(0);
                if quota > 0 && status.db_size >= quota / 5 * 4 {
                    let (used, quota) = (status.db_size >> 10, quota >> 10);
                    advice.push(Advice::new(
                        format!("the database of {} has {used} KiB, and its quota is {quota} KiB", member.shown),
                        "compact and defragment it, or raise `--quota-backend-bytes`; a full database grants and renews no lock",
                    ));
                }
            }
            // Some versions show the status only to root.
            Err(failure) if failure.kind == Kind::Denied => {}
            Err(failure) => {
                advice.push(Advice::new(failure.text(), "repair this member, or remove it from the address"))
            }
        }
    }
    if clusters.len() > 1 {
        let change = "name members of one cluster only; each cluster grants the same lock";
        advice.push(Advice::new(format!("the hosts belong to {} clusters", clusters.len()), change));
    }
    for (alarm, repair) in [("NOSPACE", COMPACT), ("CORRUPT", REPLACE_MEMBER)] {
        if alarms.contains(alarm) {
            advice
                .push(Advice::new(format!("alarm {alarm}"), format!("{repair}; until then, etcd refuses all writes")));
        }
    }
    match cluster.call(&Range { revision: 1, ..protocol::read(config.folder.key("")) }).await {
        Ok(reply) if reply.header.revision >= MANY_REVISIONS => advice.push(Advice::new(
            format!("none of {} revisions was compacted", reply.header.revision),
            "start etcd with `--auto-compaction-retention=1h`; each renewal adds a revision, until the database is full",
        )),
        Err(failure) if failure.kind != Kind::Compacted => return Err(failure),
        _ => {}
    }
    if cluster.call(&protocol::trial_write(&config.folder)).await.is_err_and(|failure| failure.kind == Kind::Denied) {
        advice
            .push(Advice::new("the user may not write", format!("{}; without it, no lock is granted", config.grant())));
    }
    Ok(advice)
}

/// Returns the status of one member, with its quota if the member shows it.
async fn status(config: &Arc<EtcdConfig>, index: usize) -> Result<StatusReply, Failure> {
    let (link, member) = (Link::open(config.clone(), index).await?, &config.members[index]);
    let mut status = within(config, member, link.call(&Status {})).await?;
    if status.db_size_quota == 0 {
        let metrics = within(config, member, async { Ok(socket::get(config, member, "/metrics").await) }).await;
        status.db_size_quota = metrics.ok().flatten().and_then(|page| quota(&page.text)).unwrap_or(0);
    }
    Ok(status)
}

fn quota(metrics: &str) -> Option<i64> {
    let number = metrics.lines().find_map(|line| line.strip_prefix("etcd_server_quota_backend_bytes "))?;
    number.parse::<f64>().ok().map(|bytes| bytes as i64)
}
