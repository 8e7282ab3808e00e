//! Two nodes that each believe the other to have a slot.

#[cfg(feature = "stress")]
mod long {
    use std::time::{Duration, Instant};

    use futures_util::future::{join_all, try_join_all};
    use tasklock::redis::Value;
    use tasklock_tests::{servers::RedisCluster, soon};

    #[tokio::test]
    async fn a_release_that_is_redirected_in_a_circle_causes_no_flood_of_renewals() {
        let cluster = RedisCluster::start().await;
        let lock = cluster.locker().await;
        let [key, _, elsewhere] = cluster.key_in_each("job").await;
        let guard = lock.acquire(&key).await.unwrap();
        let bystander = lock.acquire(&elsewhere).await.unwrap();
        let _others = try_join_all((0..298).map(|number| lock.acquire(format!("other-{number}")))).await.unwrap();

        // A node gives away only a slot without keys.
        let slot = cluster.slot_of(&key).await;
        let [first, second, ..] = cluster.nodes() else { unreachable!() };
        for stored in cluster.keys(slot, 0).await {
            let _: Value = first.ask(&["DEL", &stored]).await;
        }
        let id: String = second.ask(&["CLUSTER", "MYID"]).await;
        let _: Value = first.ask(&["CLUSTER", "SETSLOT", &slot.to_string(), "NODE", &id]).await;

        cluster.reset_counts().await;
        let start = Instant::now();
        guard.release().await.unwrap_err();
        let error = lock.try_acquire(&key).await.unwrap_err().to_string();
        let wanted = lock.key(&key).wait(Duration::from_secs(2));
        let waiters = (0..1000).map(|_| wanted.acquire());
        assert!(join_all(waiters).await.iter().all(Result::is_err));
        let calls = cluster.calls("evalsha").await[2];
        let seconds = start.elapsed().as_secs() + 1;
        println!("{calls} calls at the third node in {:?}: {error}", start.elapsed());
        // The third node has about 100 leases, and each of their slots needs a call of its own.
        assert!(calls <= 150 * seconds, "{calls} calls in {seconds} s");
        assert!(error.contains("to each other") && !error.contains("redis-cluster:"), "{error}");
        assert!(bystander.is_held());

        let id: String = first.ask(&["CLUSTER", "MYID"]).await;
        let _: Value = first.ask(&["CLUSTER", "SETSLOT", &slot.to_string(), "NODE", &id]).await;
        soon("a lock after the repair", lock.synchronized(&key, async {})).await.unwrap();
    }
}
