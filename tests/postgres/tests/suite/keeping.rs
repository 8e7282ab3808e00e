//! On PostgreSQL, a holder keeps its lock through a peak of requests and a bad network.

use tasklock_tests::{keeping, soon};
use tasklock_tests_postgres::{builder, locker, name, own_server, shared, url_at};
use tokio::task::JoinSet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peak_costs_no_held_lock() {
    let server = own_server().await;
    keeping::a_peak_costs_no_held_lock(builder(&server.url()).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peak_costs_no_held_lock_on_one_connection_with_slow_commits() {
    let server = own_server().await;
    server.reconfigure(&["commit_delay = 20000", "commit_siblings = 0"], &[]);
    keeping::a_peak_costs_no_held_lock(builder(&format!("{}?connections=1", server.url())).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_without_a_limit_is_served() {
    let server = own_server().await;
    let (lock, mut tasks) = (locker(&server.url()).await, JoinSet::new());
    for task in 0..10_000 {
        let key = lock.key(format!("job:{task}"));
        tasks.spawn(async move { key.acquire().await.map(drop) });
    }
    soon("all turns", tasks.join_all()).await.into_iter().collect::<Result<(), _>>().unwrap();
}

/// The replies are slower than `timeout`, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_with_one_connection_outlasts_a_bad_network() {
    let connect = async |port| {
        let url = format!("{}?connections=1&timeout=1s&connect_timeout=60", url_at(port));
        builder(&url).await.prefix(name("network").replace('@', "-"))
    };
    keeping::a_holder_outlasts_a_bad_network(shared().await.port(), connect).await;
}
