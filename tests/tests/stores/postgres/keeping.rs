//! On PostgreSQL, a holder keeps its lock through a peak of requests and a bad network.

use std::time::Duration;

use tasklock_tests::{
    name,
    servers::{
        Proxy,
        postgres::{builder, own_server, shared, url_at},
    },
    shared::keeping::{Renewals, TTL},
};

/// The statement of an acquisition hangs on the only connection, for longer than the ttl.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_replaces_a_dead_connection_that_is_in_use() {
    let (proxy, renewals) = (Proxy::to(shared().await.port()).await, Renewals::default());
    let lock = builder(&format!("{}?connections=1&timeout=60s", url_at(proxy.port()))).await;
    let lock = lock.ttl(TTL).patience(Duration::from_secs(60)).add_observer(renewals.clone()).build().unwrap();
    let guard = lock.acquire(name("held")).await.unwrap();
    proxy.freeze();
    tokio::select! {
        biased;
        hung = lock.acquire(name("hangs")) => panic!("{hung:?}"),
        () = renewals.keep(&guard, 1) => {}
    }
}

/// A repeated renewal would wait for the row, and then delay the next one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_commits_cost_no_lock() {
    let (server, renewals) = (own_server().await, Renewals::default());
    let lock = builder(&format!("{}?timeout=1s&connect_timeout=60", server.plain_url())).await;
    let lock = lock.ttl(TTL).add_observer(renewals.clone()).build().unwrap();
    let guard = lock.acquire("held").await.unwrap();
    let slow = "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(2); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER slow AFTER UPDATE ON tasklock.entry INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()";
    server.admin(slow).await;
    renewals.keep(&guard, 4).await;
}

#[cfg(feature = "stress")]
mod long {
    use tasklock_tests::shared::keeping;

    use super::*;

    /// The replies are slower than `timeout`, too.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_holder_with_one_connection_outlasts_a_bad_network() {
        let connect = async |port| {
            let url = format!("{}?connections=1&timeout=1s&connect_timeout=60", url_at(port));
            builder(&url).await.prefix(name("network").replace('@', "-"))
        };
        keeping::outlast_a_bad_network(shared().await.port(), connect).await;
    }
}

#[cfg(feature = "stress")]
mod load {
    use tasklock_tests::{
        servers::postgres::locker,
        shared::{keeping, steady_load},
        soon,
    };
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn distant_renewals_leave_room_for_other_calls() {
        steady_load::distant_renewals_leave_room_for_other_calls(&own_server().await).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_peak_costs_no_held_lock_on_one_connection_with_slow_commits() {
        let server = own_server().await;
        server.reconfigure(&["commit_delay = 20000", "commit_siblings = 0"], &[]);
        keeping::outlast_a_peak(builder(&format!("{}?connections=1", server.plain_url())).await).await;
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
}
