//! [`Fault`]: what happens to a cluster.

use std::fmt;

use super::Cluster;
use crate::{
    Random,
    servers::{HOSTS, Network, Process},
};

/// The kinds of faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The host reaches no other host. Its client still reaches its servers.
    Isolate,
    /// The host, a follower, no longer reaches the leader. Both reach the third host.
    CutLink,
    /// The host's servers get SIGKILL, and later start again with their files.
    Kill,
    /// The host's servers get SIGSTOP.
    Pause,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Leader,
    Follower,
}

/// One fault.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// What happens.
    pub kind: Kind,
    /// The host that it happens to.
    pub host: usize,
    /// The host that has led before.
    pub leader: usize,
}

/// Returns the faults of one run. Each run has each kind, in a random order.
pub(super) fn plan(random: &mut Random) -> Vec<(Kind, Target)> {
    let mut plan = vec![
        (Kind::Isolate, Target::Leader),
        (Kind::Isolate, Target::Follower),
        (Kind::CutLink, Target::Follower),
        (Kind::Kill, Target::Leader),
        (Kind::Pause, Target::Leader),
        (if random.next(2) == 0 { Kind::Kill } else { Kind::Pause }, Target::Follower),
    ];
    plan.sort_by_cached_key(|_| random.next(1 << 30));
    plan
}

impl Fault {
    pub(super) fn new(kind: Kind, target: Target, leader: usize, random: &mut Random) -> Self {
        let host = match target {
            Target::Leader => leader,
            Target::Follower => (leader + 1 + random.next(2) as usize) % HOSTS.len(),
        };
        Fault { kind, host, leader }
    }

    pub(super) fn begin(self, network: &Network, cluster: &impl Cluster) {
        let to_others = [1, 2].map(|step| (self.host, (self.host + step) % HOSTS.len()));
        match self.kind {
            Kind::Isolate => network.cut(&to_others),
            Kind::CutLink => network.cut(&[(self.host, self.leader)]),
            Kind::Kill => cluster.servers(self.host).into_iter().for_each(Process::kill),
            Kind::Pause => cluster.servers(self.host).into_iter().for_each(Process::pause),
        }
    }

    pub(super) fn heal(self, network: &Network, cluster: &impl Cluster) {
        network.enter(self.host);
        match self.kind {
            Kind::Isolate | Kind::CutLink => network.cut(&[]),
            Kind::Kill => cluster.servers(self.host).into_iter().for_each(Process::restart),
            Kind::Pause => cluster.servers(self.host).into_iter().for_each(Process::resume),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fault { kind, host, leader } = self;
        let role = if host == leader { "the leader" } else { "a follower" };
        write!(f, "{kind:?} host {host}, {role}")
    }
}
