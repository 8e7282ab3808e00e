//! Real etcd servers: one member, or a cluster of three whose network can fail.

use std::{
    process::Command,
    sync::{Arc, Mutex},
};

use crate::servers::{Folder, Proxy, free_port, until};
use serde_json::Value;
use tasklock::etcd::{EtcdConfig, EtcdLock, EtcdStore};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::TcpStream,
};

use super::{Durable, ONE_CLOCK, Process, Records, Remote, Server, accepts, http_status, program, run};
use futures_util::future::LocalBoxFuture;

/// One member.
#[derive(Debug)]
pub struct Etcd {
    /// The server.
    pub process: Process,
    port: u16,
}

impl Etcd {
    /// Starts a cluster of one member, with further flags that spaces separate.
    #[must_use]
    pub fn with(flags: &str) -> Self {
        Self::in_folder(Folder::for_server(), free_port(), flags)
    }

    /// Starts a cluster of one member in this folder, with this port for clients without TLS.
    #[must_use]
    pub fn in_folder(folder: Folder, port: u16, flags: &str) -> Self {
        let peer = free_port();
        let mut command = member("only", port, peer, peer);
        command.arg(format!("--initial-cluster=only={}", local(peer)));
        // A single member wins each election, so it need not wait for one.
        command.args(["--heartbeat-interval=20", "--election-timeout=200"]).args(flags.split_whitespace());
        // `/health` fails during an alarm.
        let process = Process::start(folder, command, move || http_status(port, "/version") == Some(200));
        let etcd = Etcd { process, port };
        until("etcd has a leader", || etcd.status().is_some_and(|status| status["leader"].is_u64()));
        etcd
    }

    /// Starts a member of a cluster on its own host, with the usual ports. `members` is the value of `--initial-cluster`.
    #[must_use]
    pub fn on_host(address: &str, members: &str) -> Self {
        let port = 2379;
        let mut command = member(address, port, 2380, 2380);
        // The last flag of a name counts.
        command.args(["--listen-client-urls=http://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380"]);
        command.arg(format!("--initial-advertise-peer-urls=http://{address}:2380"));
        command.arg(format!("--initial-cluster={members}"));
        Etcd { process: Process::start(Folder::for_server(), command, move || accepts(port)), port }
    }

    /// Whether the member has a leader, and can read.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        http_status(self.port, "/health") == Some(200)
    }

    /// Whether the member leads its cluster.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.status().is_some_and(|status| status["leader"] == status["header"]["member_id"])
    }

    /// Runs `etcdctl` with words that spaces separate, and returns its output.
    pub fn ctl(&self, words: &str) -> String {
        run(&mut self.etcdctl(words))
    }

    /// Creates `root`, and the user `shop` with this right on `/tasklock/`. Then demands a login. Each password is `secret`.
    pub fn demand_login(&self, right: &str) {
        let grant = format!("role grant-permission locks --prefix {right} /tasklock/");
        for words in [
            "user add root:secret",
            "role add root",
            "user grant-role root root",
            "user add shop:secret",
            "role add locks",
            &grant,
            "user grant-role shop locks",
            "auth enable",
        ] {
            self.ctl(words);
        }
    }

    /// The present revision.
    ///
    /// # Panics
    ///
    /// If the server does not answer.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.status().and_then(|status| status["header"]["revision"].as_u64()).expect("a revision")
    }

    fn status(&self) -> Option<Value> {
        let output = self.etcdctl("endpoint status --write-out=json").output().ok()?;
        Some(serde_json::from_slice::<Value>(&output.stdout).ok()?[0]["Status"].take())
    }

    fn etcdctl(&self, words: &str) -> Command {
        let mut command = program("etcdctl");
        command.env_clear().arg(format!("--endpoints={}", local(self.port)));
        command.args(["--dial-timeout=30s", "--command-timeout=30s"]).args(words.split(' '));
        command
    }
}

impl Server for Etcd {
    async fn start() -> Self {
        Etcd::with("")
    }

    fn url(&self) -> String {
        // This client accepts no longer limit.
        format!("{}?timeout=10s", self.plain_url())
    }

    fn plain_url(&self) -> String {
        self.url_at(self.port)
    }

    fn is_slow(&self) -> bool {
        true
    }

    fn parameters(&self) -> &'static str {
        ONE_CLOCK
    }
}

impl Remote for Etcd {
    fn port(&self) -> u16 {
        self.port
    }

    fn url_at(&self, port: u16) -> String {
        format!("etcd://127.0.0.1:{port}")
    }
}

impl Durable for Etcd {
    fn kill(&self) {
        self.process.kill();
    }

    fn restart(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { self.process.restart() })
    }
}

impl Records for Etcd {
    type Store = EtcdStore;

    async fn connect(&self, url: &str) -> EtcdLock {
        EtcdConfig::from_url(url).expect("an address").connect().await.expect("a connection")
    }
}

/// Three members that reach each other through proxies. It needs a runtime with several threads.
#[derive(Debug)]
pub struct Cluster {
    /// The members.
    pub members: [Etcd; 3],
    proxies: Vec<Proxy>,
    /// The address by which the others know the member that is cut off.
    cut_off: Arc<Mutex<Option<String>>>,
}

impl Cluster {
    /// Starts the members, and waits for their leader.
    pub async fn start() -> Self {
        let (peers, mut proxies) = ([(); 3].map(|()| free_port()), Vec::new());
        let cut_off = Arc::new(Mutex::new(None::<String>));
        for peer in peers {
            let cut_off = Arc::clone(&cut_off);
            let forward = move |from, to| forward_unless(cut_off.lock().unwrap().clone(), from, to);
            proxies.push(Proxy::with(peer, forward).await);
        }
        let all = [0, 1, 2].map(|index| format!("m{index}={}", local(proxies[index].port()))).join(",");
        let members = [0, 1, 2].map(|index| {
            let port = free_port();
            let mut command = member(&format!("m{index}"), port, peers[index], proxies[index].port());
            command.args([format!("--initial-cluster={all}"), "--pre-vote".to_owned()]);
            Etcd { process: Process::start(Folder::for_server(), command, move || accepts(port)), port }
        });
        let cluster = Cluster { members, proxies, cut_off };
        cluster.leader();
        cluster
    }

    /// Waits until all members work, and returns the index of their leader.
    pub fn leader(&self) -> usize {
        let mut leader = None;
        until("all members have a leader", || {
            if self.members.iter().all(Etcd::is_healthy) {
                leader = self.members.iter().position(Etcd::is_leader);
            }
            leader.is_some()
        });
        leader.unwrap_or_default()
    }

    /// The address of all members, beginning with this one.
    #[must_use]
    pub fn url_from(&self, first: usize) -> String {
        let hosts = [0, 1, 2].map(|step| format!("127.0.0.1:{}", self.members[(first + step) % 3].port));
        format!("etcd://{}", hosts.join(","))
    }

    /// Cuts this member off from the others, or with `None` joins all again. Clients still reach each member.
    ///
    /// # Panics
    ///
    /// If a proxy has panicked.
    pub fn cut_off(&self, member: Option<usize>) {
        *self.cut_off.lock().unwrap() = member.map(|index| format!("127.0.0.1:{}", self.proxies[index].port()));
        self.proxies.iter().for_each(Proxy::cut);
    }
}

/// A request between members names its receiver in the header `Host`, and its sender in `X-PeerURLs`.
async fn forward_unless(cut_off: Option<String>, mut from: TcpStream, mut to: TcpStream) {
    let mut head = vec![0; 4096];
    let Ok(length) = from.read(&mut head).await else { return };
    let is_cut = cut_off.is_some_and(|member| String::from_utf8_lossy(&head[..length]).contains(&member));
    if !is_cut && to.write_all(&head[..length]).await.is_ok() {
        let _ = copy_bidirectional(&mut from, &mut to).await;
    }
}

fn member(name: &str, port: u16, peer: u16, advertised: u16) -> Command {
    let mut command = program("etcd");
    command.args(["--name", name, "--data-dir=data", "--logger=zap", "--bcrypt-cost=4"]);
    command.args(["--listen-client-urls", &local(port), "--advertise-client-urls", &local(port)]);
    command.args(["--listen-peer-urls", &local(peer), "--initial-advertise-peer-urls", &local(advertised)]);
    command
}

fn local(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}
