//! [`Network`]: three hosts in network namespaces, and a switch between them that can drop their packets. It needs root.
//!
//! The namespaces have no names, and no link to the machine's own network. The kernel removes each one with its last process and file
//! descriptor, so nothing remains after any end of the test program, even after SIGKILL.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    os::fd::{AsFd as _, AsRawFd as _},
    process::{self, Stdio},
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{program, run};

/// The numbers of the hosts.
pub const HOSTS: [usize; 3] = [0, 1, 2];

/// Three hosts. Using it moves the calling thread between them, so each network needs a thread of its own.
#[derive(Debug)]
pub struct Network {
    hosts: [Namespace; 3],
    switch: Namespace,
}

impl Network {
    /// Creates the hosts, and connects them.
    #[must_use]
    pub fn start() -> Self {
        let network = Network { hosts: HOSTS.map(|_| Namespace::new()), switch: Namespace::new() };
        network.switch.ip("link add switch up type bridge");
        for (host, namespace) in network.hosts.iter().enumerate() {
            network.switch.ip(&format!("link add port{host} type veth peer name eth0 netns {}", namespace.path()));
            network.switch.ip(&format!("link set port{host} master switch up"));
            namespace.ip(&format!("address add {}/24 dev eth0", Self::address(host)));
            namespace.ip("link set eth0 up");
            namespace.ip("link set lo up");
        }
        network
    }

    /// The IP address of a host.
    #[must_use]
    pub fn address(host: usize) -> String {
        format!("10.0.0.{}", host + 1)
    }

    /// Moves this thread to a host. Its new sockets and processes belong to that host, so a fixture finds its server at `127.0.0.1`.
    pub fn enter(&self, host: usize) {
        self.hosts[host].enter();
    }

    /// Calls `start` on each host.
    pub fn on_each_host<T>(&self, mut start: impl FnMut(usize) -> T) -> [T; 3] {
        HOSTS.map(|host| {
            self.enter(host);
            start(host)
        })
    }

    /// Silently drops all packets between each of these pairs of hosts, and no others.
    pub fn cut(&self, links: &[(usize, usize)]) {
        let directions = links.iter().flat_map(|&(one, other)| [(one, other), (other, one)]);
        let rules: String =
            directions.map(|(from, to)| format!("iifname port{from} oifname port{to} drop; ")).collect();
        let chain = format!("chain forward {{ type filter hook forward priority 0; {rules} }}");
        self.switch.enter();
        run(program("nft").arg(format!("flush ruleset; table bridge faults {{ {chain}; }}")));
    }
}

#[derive(Debug)]
struct Namespace(File);

impl Namespace {
    /// A process creates the namespace, and ends when this file keeps it.
    fn new() -> Self {
        let mut unshare = program("unshare");
        unshare.args(["--net", "sh", "-c", "echo; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut creator = unshare.spawn().expect("unshare starts");
        // If `unshare` has failed, the file would be the machine's own network.
        let has_begun = BufReader::new(creator.stdout.take().expect("its output")).lines().next().is_some();
        let file = has_begun.then(|| File::open(format!("/proc/{}/ns/net", creator.id())).expect("its namespace"));
        creator.wait().expect("its end");
        Namespace(file.expect("a new network namespace, which needs root"))
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", process::id(), self.0.as_raw_fd())
    }

    fn enter(&self) {
        move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network)).expect("the namespace");
    }

    fn ip(&self, words: &str) {
        self.enter();
        run(program("ip").args(words.split(' ')));
    }
}
