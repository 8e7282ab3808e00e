//! Redis servers with sentinels.

use tasklock::redis::Value;

use super::{RedisServer, RedisSettings, redis::PARAMETERS};
use crate::eventually;

/// A master and two replicas, monitored by three sentinels. Killed when dropped.
#[derive(Debug)]
pub struct RedisSentinels {
    service: &'static str,
    servers: Vec<RedisServer>,
    sentinels: Vec<RedisServer>,
}

impl RedisSentinels {
    /// Starts all servers, and waits until the sentinels know each other and both replicas.
    ///
    /// # Panics
    ///
    /// If the servers do not become ready.
    pub async fn start() -> Self {
        Self::of("orders").await
    }

    /// Like [`start`](Self::start), with another name for the master.
    ///
    /// # Panics
    ///
    /// If the servers do not become ready.
    pub async fn of(service: &'static str) -> Self {
        let server = |master: Option<u16>| {
            let mut arguments = vec!["--repl-diskless-sync-delay".to_owned(), "0".to_owned()];
            arguments.extend(
                master
                    .into_iter()
                    .flat_map(|port| ["--replicaof".to_owned(), "127.0.0.1".to_owned(), port.to_string()]),
            );
            RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() })
        };
        let master = server(None);
        let port = master.port();
        let servers = vec![master, server(Some(port)), server(Some(port))];
        until_replicas_follow(&servers).await;
        let watch = format!(
            "sentinel monitor {service} 127.0.0.1 {port} 2\n\
             sentinel down-after-milliseconds {service} 2000\n\
             sentinel failover-timeout {service} 6000\n\
             sentinel parallel-syncs {service} 2\n"
        );
        let all = RedisSentinels { service, servers, sentinels: sentinels(&watch) };
        for sentinel in &all.sentinels {
            let _: Value = sentinel.ask(&["SENTINEL", "DEBUG", "INFO-PERIOD", "500", "PUBLISH-PERIOD", "250"]).await;
        }
        all.until_sentinels_are_ready().await;
        all
    }

    /// Starts the set-up that the manual recommends. All other settings and times are those of Redis.
    ///
    /// # Panics
    ///
    /// If the servers do not become ready.
    pub async fn recommended() -> Self {
        const PAGE: &str = include_str!("../../../docs/stores/redis-replicas.md");
        let block = |file: &str| {
            PAGE.split_once(&format!("# {file}\n")).and_then(|(_, rest)| rest.split("```").next()).expect("a block")
        };
        let settings = block("redis.conf").lines().map(|line| line.split_once(' ').expect("a setting"));
        let arguments: Vec<_> = settings.flat_map(|(name, value)| [format!("--{name}"), value.to_owned()]).collect();
        let server = |_| {
            RedisServer::with(RedisSettings {
                arguments: arguments.clone(),
                keeps_role: true,
                ..RedisSettings::default()
            })
        };
        let servers: Vec<_> = (0..3).map(server).collect();
        let port = servers[0].port().to_string();
        for replica in &servers[1..] {
            let _: Value = replica.ask(&["REPLICAOF", "127.0.0.1", &port]).await;
        }
        until_replicas_follow(&servers).await;
        let watch = block("sentinel.conf").replace("10.0.0.1 6379", &format!("127.0.0.1 {port}"));
        let all = RedisSentinels { service: "mymaster", servers, sentinels: sentinels(&watch) };
        all.until_sentinels_are_ready().await;
        all
    }

    async fn until_sentinels_are_ready(&self) {
        for sentinel in &self.sentinels {
            eventually("the sentinel knows the other sentinels and both replicas", async || {
                let info: String = sentinel.ask(&["INFO", "sentinel"]).await;
                info.contains("slaves=2,sentinels=3") && info.contains("status=ok")
            })
            .await;
        }
    }

    /// [`plain_url`](Self::plain_url) with a time limit for a busy machine, and without a quarantine.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}?{PARAMETERS}", self.plain_url())
    }

    /// The URL, with the addresses of all sentinels.
    #[must_use]
    pub fn plain_url(&self) -> String {
        format!("redis-sentinel://{}", self.hosts())
    }

    /// The name of the master at the sentinels, which clients pass as a URL parameter.
    #[must_use]
    pub fn service(&self) -> &'static str {
        self.service
    }

    /// The sentinels.
    #[must_use]
    pub fn sentinels(&self) -> &[RedisServer] {
        &self.sentinels
    }

    /// The servers: first the original master, then its replicas.
    #[must_use]
    pub fn servers(&self) -> &[RedisServer] {
        &self.servers
    }

    /// Waits until all running sentinels name the same new master, and the new master confirms its role. Returns its
    /// index in [`servers`](Self::servers).
    pub async fn another_than(&self, former: usize) -> usize {
        let found = std::cell::Cell::new(former);
        eventually("the sentinels name a new master", async || {
            let mut named = Vec::new();
            for sentinel in self.sentinels.iter().filter(|sentinel| sentinel.is_up()) {
                let (_, port): (String, u16) =
                    sentinel.ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.service]).await;
                named.extend(self.servers.iter().position(|server| server.port() == port));
            }
            named.dedup();
            let [master] = named[..] else { return false };
            found.set(master);
            master != former
                && matches!(&self.servers[master].ask::<Vec<Value>>(&["ROLE"]).await[0],
                Value::BulkString(role) if role == b"master")
        })
        .await;
        found.get()
    }

    /// The role that this server reports: `master` or `slave`. Empty if the server does not answer.
    pub async fn role_of(&self, server: usize) -> String {
        let role: Vec<Value> = self.servers[server].try_ask(&["ROLE"]).await.unwrap_or_default();
        match role.first() {
            Some(Value::BulkString(role)) => String::from_utf8_lossy(role).into_owned(),
            _ => String::new(),
        }
    }

    fn hosts(&self) -> String {
        let hosts: Vec<_> = self.sentinels.iter().map(|sentinel| format!("127.0.0.1:{}", sentinel.port())).collect();
        hosts.join(",")
    }
}

/// The replicas must be connected before the sentinels start, because a sentinel queries the master only every ten seconds.
async fn until_replicas_follow(servers: &[RedisServer]) {
    for replica in &servers[1..] {
        eventually("the replica follows the master", async || {
            replica.ask::<String>(&["INFO", "replication"]).await.contains("master_link_status:up")
        })
        .await;
    }
}

fn sentinels(configuration: &str) -> Vec<RedisServer> {
    let settings = RedisSettings { sentinel: Some(configuration.to_owned()), ..RedisSettings::default() };
    (0..3).map(|_| RedisServer::with(settings.clone())).collect()
}
