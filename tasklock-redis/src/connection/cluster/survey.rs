//! Requests that visit all masters: lists of keys, advice and pings.

use std::sync::Arc;

use tasklock_core::backend::{BackendError, Findings, Keys, StepResult};
use tokio::task::JoinSet;

use super::routing::{Cluster, no_master};
use crate::{
    connection::{checkup, node::Node},
    layout::slot::Slot,
};

impl Cluster {
    /// Returns one page of the keys that match `pattern`. `from` is the `next` cursor of the previous page.
    ///
    /// Scans the masters in the order of their lowest slots. A promoted replica inherits its master's slots, so a
    /// failover does not change this order.
    pub(crate) async fn scan(&self, pattern: &str, from: Option<&str>) -> StepResult<Keys> {
        if from.is_none() {
            // This client may not have noticed a master that was added.
            self.read_map().await?;
        }
        let first_slots = || self.table().map.masters().into_iter().map(|(_, slot)| slot);
        let (slot, from) = match from.map(|from| from.split_once(' ').unwrap_or((from, ""))) {
            Some((slot, from)) => (Slot::parse(slot), from),
            None => (first_slots().min(), ""),
        };
        let slot = slot.ok_or_else(no_master)?;
        let mut page =
            self.follow(slot, |node: Arc<Node>, _| async move { node.link.scan(pattern, Some(from)).await }).await?;
        page.next = match page.next {
            Some(next) => Some(format!("{slot} {next}")),
            None => first_slots().filter(|next| *next > slot).min().map(|next| next.to_string()),
        };
        Ok(page)
    }

    pub(crate) fn master_count(&self) -> usize {
        self.table().map.masters().len()
    }

    pub(crate) fn number_of_master(&self, slot: Slot) -> usize {
        self.table().map.number_of_master(slot)
    }

    /// Checks each master.
    pub(crate) async fn findings(&self) -> StepResult<Findings> {
        self.read_map().await?;
        let mut findings = Findings::default();
        let masters = self.table().map.masters();
        for (_, slot) in masters {
            let ask = |node: Arc<Node>, _| async move {
                // Subscribe first, because only a subscription reveals that the node denies access to the channels.
                let inbox = self.client.inbox_of(slot);
                node.link.bind(slot, &inbox).await?;
                let found = checkup::of_master(&node.link, &inbox).await?;
                Ok(checkup::with_address(found, &node.link))
            };
            findings.append(self.follow(slot, ask).await?);
        }
        Ok(findings)
    }

    /// Fails if a master permanently rejects `WAIT`. A master that is down must not keep the client from using the
    /// others.
    pub(crate) async fn check_wait(&self) -> StepResult<()> {
        let masters = self.table().map.masters();
        let mut checks = JoinSet::new();
        for (master, _) in masters {
            let Some(me) = self.me.upgrade() else { continue };
            checks.spawn_on(async move { checkup::check_wait(&me.node(&master).await?.link).await }, &self.runtime);
        }
        while let Some(check) = checks.join_next().await {
            if let Ok(Err(error)) = check
                && !error.is_retryable()
            {
                return Err(error);
            }
        }
        Ok(())
    }

    pub(crate) async fn ping(&self) -> StepResult<()> {
        let masters = self.table().map.masters();
        let mut pings = JoinSet::new();
        for (master, _) in masters {
            let Some(me) = self.me.upgrade() else { continue };
            pings.spawn_on(async move { me.node(&master).await?.ping().await }, &self.runtime);
        }
        while let Some(ping) = pings.join_next().await {
            let ping = ping.unwrap_or_else(|e| Err(BackendError::transient(format!("redis: {e}"))));
            self.recheck_map_after(ping)?;
        }
        Ok(())
    }
}
