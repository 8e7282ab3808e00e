//! Processes of `tasklock shards`.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tokio::{process::Child, time::sleep};

use super::command::terminate;
use crate::{Scene, eventually, servers::Server, status};

const FOREVER: &str = "exec sleep 1000";

/// A second process joins, and gets half of the shards.
pub async fn two_processes_share_the_shards(server: &dyn Server) {
    let fleet = Fleet { scene: Scene::on(server), count: 4, work: FOREVER };
    let first = fleet.start("a");
    fleet.until_shared_by(&["a"]).await;
    let second = fleet.start("b");
    fleet.until_shared_by(&["a", "b"]).await;

    let shown = fleet.scene.show("fleet outbox --check --json").await;
    let shown_json: Value = serde_json::from_slice(&shown.stdout).unwrap();
    let instances = shown_json["instances"].as_array().unwrap();
    let owned: Vec<_> = instances.iter().map(|instance| instance["shards"].as_array().unwrap().len()).collect();
    assert_eq!((status(&shown), owned), (0, vec![2, 2]), "{shown_json}");
    fleet.end([first, second]).await;
}

/// Three processes share 16 shards, while one is killed and another one joins.
pub async fn shards_spread_over_the_living_processes(server: &dyn Server) {
    let fleet = Fleet { scene: Scene::on(server), count: 16, work: FOREVER };
    let [mut killed, second, third] = ["a", "b", "c"].map(|name| fleet.start(name));
    fleet.until_shared_by(&["a", "b", "c"]).await;
    killed.kill().await.unwrap();
    let fourth = fleet.start("d");
    fleet.until_shared_by(&["b", "c", "d"]).await;
    fleet.end([second, third, fourth]).await;
}

/// A third process is killed 1 s after it has joined, and starts again 5 s later.
pub async fn a_restart_loop_disturbs_no_shard(server: &dyn Server) {
    let fleet = Fleet { scene: Scene::on(server), count: 12, work: FOREVER };
    let healthy = ["a", "b"].map(|name| fleet.start(name));
    fleet.until_shared_by(&["a", "b"]).await;
    let before = fleet.histories();

    let lock = fleet.scene.locker().await;
    for name in ["c", "d", "e", "f", "g"] {
        let mut crashing = fleet.start(name);
        eventually("the process joins", async || {
            let list = lock.inspect("outbox:workers").await.unwrap();
            list.holders().any(|holder| holder.owner.name() == name)
        })
        .await;
        sleep(Duration::from_secs(1)).await;
        crashing.kill().await.unwrap();
        sleep(Duration::from_secs(5)).await;
    }
    assert_eq!(fleet.histories(), before);
    fleet.end(healthy).await;
}

/// The program of each shard ends after 200 ms, ten times.
///
/// With this ttl, a store that stalls for 2 s can make one process seem dead to the other, which then takes a shard.
pub async fn work_that_ends_stays_on_its_process(server: &dyn Server) {
    let fleet = Fleet { scene: Scene::on(server), count: 4, work: "sleep 0.2" };
    let processes = ["a", "b"].map(|name| fleet.start(name));
    fleet.until_shared_by(&["a", "b"]).await;
    for (shard, before) in fleet.histories().iter().enumerate() {
        let history = fleet.scene.lines(&format!("starts{shard}"), before.len() + 10).await;
        let since = &history[before.len() - 1..];
        assert!(since.iter().all(|name| *name == since[0]), "shard {shard} has moved: {since:?}");
    }
    fleet.end(processes).await;
}

/// The program of each shard appends the name of its process to a file, and then does its work.
struct Fleet<'a> {
    scene: Scene<'a>,
    count: usize,
    work: &'static str,
}

impl Fleet<'_> {
    fn start(&self, name: &str) -> Child {
        // The kernel's own lock shows two programs of one shard.
        let enter = "exec 9>> starts$TASKLOCK_SHARD; flock -n 9 || echo twice > twice";
        let words = format!("shards outbox --count {} --ttl 8 --grace 1 --name {name}", self.count);
        self.scene.start(&words, &format!("{enter}; echo {name} >&9; {}", self.work))
    }

    /// Returns the processes that have started the program of each shard.
    fn histories(&self) -> Vec<Vec<String>> {
        let history = |shard| self.scene.read(&format!("starts{shard}")).lines().map(str::to_owned).collect();
        (0..self.count).map(history).collect()
    }

    async fn until_shared_by(&self, names: &[&str]) {
        let is_even = async || {
            let owners: Vec<_> = self.histories().into_iter().filter_map(|mut history| history.pop()).collect();
            let shares = names.iter().map(|name| owners.iter().filter(|owner| owner == name).count());
            shares.clone().sum::<usize>() == self.count && shares.min() >= Some(self.count / names.len())
        };
        eventually(&format!("{names:?} share the shards"), is_even).await;
    }

    async fn end(&self, processes: impl IntoIterator<Item = Child>) {
        join_all(processes.into_iter().map(terminate)).await;
        assert_eq!(self.scene.read("twice"), "");
    }
}
