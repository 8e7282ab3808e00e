//! A new master lacks the last releases of a busy client. The client frees those locks, and no others.

use std::{assert_matches, collections::HashSet, sync::Arc, time::Duration};

use tasklock::{
    Locker, RedisConfig, RedisLock, Ticket, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Intent},
    connect,
    redis::Value,
};
use tasklock_tests::{
    eventually,
    servers::{Proxy, RedisServer, RedisSettings},
    soon,
};
use tokio::task::JoinSet;

use crate::cluster::slots::request;

const LONG: Duration = Duration::from_secs(600);
const SETTING: &str = "min-replicas-to-write 1";

/// A master and its replica behind one address, as hosted services offer them.
struct Pair {
    master: RedisServer,
    replica: RedisServer,
    proxy: Proxy,
}

impl Pair {
    async fn start() -> Self {
        let with = |arguments: String| {
            let arguments = arguments.split(' ').map(str::to_owned).collect();
            RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() })
        };
        let master = with("--repl-diskless-sync-delay 0".to_owned());
        let replica = with(format!("--replicaof 127.0.0.1 {}", master.port()));
        let pair = Pair { proxy: Proxy::to(master.port()).await, master, replica };
        pair.replicated().await;
        pair
    }

    fn url(&self) -> String {
        format!("redis://127.0.0.1:{}?timeout=60s", self.proxy.port())
    }

    async fn replicated(&self) {
        let _: Value = self.master.ask(&["INCR", "writes"]).await;
        let writes = async |server: &RedisServer| server.try_ask::<u64>(&["GET", "writes"]).await.ok();
        let last: u64 = self.master.ask(&["GET", "writes"]).await;
        eventually("the replica has all writes", async || writes(&self.replica).await == Some(last)).await;
    }

    /// The replica keeps the present state, and gets no later writes.
    async fn promote(&self) {
        self.replicated().await;
        let _: Value = self.replica.ask(&["REPLICAOF", "NO", "ONE"]).await;
    }

    fn switch(&self) {
        self.proxy.lead_to(self.replica.port());
        self.proxy.cut();
    }
}

/// Acquires and releases each of these locks.
async fn use_locks(store: RedisLock, keys: impl Iterator<Item = String>) -> Arc<RedisLock> {
    let (store, keys, mut tasks) = (Arc::new(store), keys.collect::<Vec<_>>(), JoinSet::new());
    for keys in keys.chunks(keys.len() / 200) {
        let (store, keys) = (store.clone(), keys.to_vec());
        tasks.spawn(async move {
            for key in keys {
                let request = request(&key, Intent::Try);
                assert_matches!(store.try_acquire(&request).await, Ok(AcquireReply::Granted(_)));
                store.release(&Claim::of(&request)).await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    store
}

/// The release that the replica lacks is followed by the releases of these keys.
async fn an_early_release_is_repeated(pair: &Pair, keys: impl Iterator<Item = String>) {
    let store = RedisConfig::from_url(&pair.url()).unwrap().connect().await.unwrap();
    let (early, kept) = (request("early", Intent::Try), request("kept", Intent::Try));
    for request in [&early, &kept] {
        assert_matches!(store.try_acquire(request).await, Ok(AcquireReply::Granted(_)));
    }
    pair.promote().await;
    store.release(&Claim::of(&early)).await.unwrap();
    let _store = use_locks(store, keys).await;
    pair.switch();
    let there = connect(pair.replica.url()).await.unwrap();
    eventually("the lock is free", async || there.inspect("early").await.unwrap().is_free()).await;
    assert!(!there.inspect("kept").await.unwrap().is_free());
}

#[tokio::test]
async fn the_number_of_releases_does_not_matter() {
    let pair = Pair::start().await;
    an_early_release_is_repeated(&pair, (0..17_000).map(|number| format!("job-{}", number / 85))).await;
    assert!(!pair.replica.counts().await.contains_key("scan"), "the client must remember its few keys");
}

#[tokio::test]
async fn a_client_with_too_many_keys_searches_the_new_master() {
    an_early_release_is_repeated(&Pair::start().await, (0..34_000).map(|number| format!("job-{number}"))).await;
}

async fn tokens(lock: &Locker, key: &str) -> HashSet<u64> {
    let state = lock.inspect(key).await.unwrap();
    state.holders().filter_map(|holder| Some(holder.token?.get())).collect()
}

#[tokio::test]
async fn leases_in_use_stay_beside_released_ones() {
    let pair = Pair::start().await;
    let (here, other) = (connect(pair.url()).await.unwrap(), connect(pair.master.url()).await.unwrap());
    let read = async |lock: &Locker, ttl| lock.rw("job").reader().ttl(ttl).acquire().await.unwrap();
    let (kept, released) = (read(&here, Ttl::Never).await, read(&here, Ttl::For(LONG)).await);
    let of_other = read(&other, Ttl::For(LONG)).await;
    let pool = here.pool("licences").ttl(LONG);
    pool.assign(["CAD-1", "CAD-2"]).await.unwrap();
    let (kept_member, released_member) = (pool.acquire().await.unwrap(), pool.acquire().await.unwrap());
    pair.promote().await;
    released.release().await.unwrap();
    released_member.release().await.unwrap();
    pair.switch();
    let there = connect(pair.replica.url()).await.unwrap();
    eventually("a reader is gone", async || tokens(&there, "job").await.len() < 3).await;
    let _member = soon("a member is free", there.pool("licences").acquire()).await.unwrap();
    assert_eq!(tokens(&there, "job").await, [kept.fencing_token().get(), of_other.fencing_token().get()].into());
    kept_member.extend(LONG).await.unwrap();
}

/// The first process has released the key before, and so searches it for leases of its own.
#[tokio::test]
async fn the_first_process_frees_no_parked_or_resumed_lock() {
    let pair = Pair::start().await;
    let (here, ticket) = (connect(pair.url()).await.unwrap(), Ticket::new(LONG).unwrap());
    for key in ["parked", "resumed"] {
        here.acquire(key).await.unwrap().release().await.unwrap();
        here.acquire(key).await.unwrap().park(&ticket, "").await.unwrap();
    }
    let resumed = here.ticket("resumed", &ticket).resume().await.unwrap();
    let released = here.key("released").ttl(LONG).acquire().await.unwrap();
    pair.promote().await;
    released.release().await.unwrap();
    pair.switch();
    let there = connect(pair.replica.url()).await.unwrap();
    // One call ends all leases that the sweep has found.
    eventually("the sweep has run", async || there.inspect("released").await.unwrap().is_free()).await;
    there.ticket("parked", &ticket).renew().await.unwrap();
    resumed.park().await.unwrap();
}

#[tokio::test]
async fn a_master_that_accepts_writes_without_its_replicas_is_found() {
    let pair = Pair::start().await;
    let lock = connect(pair.url()).await.unwrap();
    let is_found = async || lock.findings().await.unwrap().advice.iter().any(|advice| advice.change.contains(SETTING));
    assert!(is_found().await);
    let _: Value = pair.master.ask(&["CONFIG", "SET", "min-replicas-to-write", "1"]).await;
    assert!(!is_found().await);
}
