//! Independent `redis-server`s, for the quorum backend.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tasklock::{QuorumConfig, QuorumLock};

use super::{PATIENT, RedisServer, RedisSettings, Server, with_parameters};
use crate::{connected, eventually};

/// Five independent servers.
#[derive(Debug)]
pub struct RedisQuorum {
    /// The servers.
    pub nodes: Vec<RedisServer>,
    parameters: String,
}

impl Server for RedisQuorum {
    async fn start() -> Self {
        RedisQuorum::start("max_ttl=24h").await
    }

    fn url(&self) -> String {
        self.url()
    }

    fn plain_url(&self) -> String {
        self.url_with(&self.parameters.replace(PATIENT, ""))
    }

    fn parameters(&self) -> &'static str {
        PATIENT
    }

    /// Each node has only its boot mark, which never expires, and keys that expire: ballot counters, waiters, and the next waiter.
    fn assert_clean(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            for node in self.nodes.iter().filter(|node| node.is_up()) {
                // Some nodes may not have received the last release when it returns.
                let votes_released = async || !node.keys().await.keys().any(|key| key.ends_with(":1:vote"));
                eventually("every vote is released", votes_released).await;
                for (key, ttl) in node.keys().await.into_iter().filter(|(key, _)| key != "tasklock:1:boot") {
                    assert!(ttl != -1, "{key} never ends");
                    assert!(
                        [":1:ballots", ":1:waiters", ":1:next"].iter().any(|end| key.ends_with(end)),
                        "{key} is left"
                    );
                }
            }
        })
    }
}

impl RedisQuorum {
    /// Starts five servers without persistence, and marks them as new. Clients use these URL parameters.
    ///
    /// # Panics
    ///
    /// If the servers do not start.
    pub async fn start(parameters: &str) -> Self {
        Self::with(parameters, &RedisSettings::default()).await
    }

    /// Like [`start`](Self::start), with settings for the servers.
    ///
    /// # Panics
    ///
    /// If the servers do not start.
    pub async fn with(parameters: &str, settings: &RedisSettings) -> Self {
        let nodes = (0..5).map(|_| RedisServer::with(settings.clone())).collect();
        let patient = if parameters.contains("timeout=") { "" } else { PATIENT };
        let quorum = RedisQuorum { nodes, parameters: format!("{parameters}&{patient}") };
        // The timeout is long because the machine may be busy.
        let patient = quorum.config().timeout(Duration::from_secs(60)).expect("a time");
        assert_eq!(patient.found().await.expect("five servers"), 5, "marked before");
        quorum
    }

    /// The URL, with its parameters.
    #[must_use]
    pub fn url(&self) -> String {
        self.url_with(&self.parameters)
    }

    fn url_with(&self, parameters: &str) -> String {
        let ports: Vec<_> = self.nodes.iter().map(|node| format!("127.0.0.1:{}", node.port())).collect();
        let url = format!("redis-quorum://{}", ports.join(","));
        with_parameters(&url, parameters.trim_matches('&'))
    }

    /// The settings of a client. They exclude the ttl, which is an option of the locker.
    ///
    /// # Panics
    ///
    /// If the parameters are invalid.
    #[must_use]
    pub fn config(&self) -> QuorumConfig {
        let own: Vec<_> = self.parameters.split('&').filter(|given| !given.starts_with("ttl=")).collect();
        QuorumConfig::from_url(&self.url_with(&own.join("&"))).expect("an address")
    }

    /// Connects a new client.
    ///
    /// # Panics
    ///
    /// If the client cannot connect.
    pub async fn client(&self) -> QuorumLock {
        connected(|| self.config().connect()).await
    }

    /// The vote of each node for a lock, as `lease_id ballot`. Empty if the node has not voted.
    pub async fn votes(&self, nodes: &[usize], key: &str) -> Vec<String> {
        let mut votes = Vec::new();
        for node in nodes {
            let record: Option<String> = self.nodes[*node].ask(&["GET", &format!("{{{key}}}:1:vote")]).await;
            votes.push(record.unwrap_or_default().splitn(3, ' ').take(2).collect::<Vec<_>>().join(" "));
        }
        votes
    }
}
