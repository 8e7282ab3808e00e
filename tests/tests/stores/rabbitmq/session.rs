//! Holders and waiters when the broker, the connection or the queue fails.

use std::{assert_matches, sync::OnceLock};
use std::{sync::Arc, time::Duration};

use futures_util::future::{Either, join, join_all, select};
use tasklock::{
    Demand, Fencing, LockError, LossReason, Renew, Ttl,
    backend::{AcquireReply, AsyncLock as _, BackendError, Claim, Clock, Intent, LeaseId, Request},
    inspect::Owner,
    keys::Key,
    testing::{poll_times, until_quiet},
};
use tasklock_tests::{
    Seen, eventually, name,
    servers::{
        PATIENT, Server as _,
        rabbitmq::{Broker, Proxy, Raw, Settings, builder, client, locker},
    },
    soon,
};

fn request(key: &str) -> Request {
    let (key, ttl) = (Key::new(key).unwrap(), Ttl::For(Duration::from_secs(20)));
    Request::new(key, LeaseId::fresh(), ttl, Intent::Wait, Owner::named("test"), Clock::current().now())
}

/// A second shared broker, with limits that would disturb other tests.
fn strict_broker() -> &'static Broker {
    static STRICT: OnceLock<Broker> = OnceLock::new();
    let rabbit = "{consumer_timeout, 6000}, {channel_tick_interval, 500}, {channel_max, 12}".to_owned();
    STRICT.get_or_init(|| Broker::start(Settings { rabbit, ..Settings::default() }))
}

/// The broker does not answer. The holder ends its lease by its own clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_ends_its_lease_if_the_broker_does_not_answer() {
    let broker = Broker::shared().await.port();
    let network = tasklock_tests::servers::Proxy::to(broker).await;
    let url = format!("amqp://127.0.0.1:{}?heartbeat=2s&timeout=3s", network.port());
    // Neither a renewal nor the ttl can end this lease during the test.
    let lock = builder(&url).await.ttl(Duration::from_secs(3600)).renew(Renew::Off).build().unwrap();
    let held = lock.acquire(name("still")).await.unwrap();
    network.hang();
    network.freeze();
    assert_eq!(soon("the loss", held.lost()).await, LossReason::SessionClosed);
    let error = lock.key(name("meanwhile")).acquire_if_free().await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
    network.lead_to(broker);
    drop(held);
    drop(soon("a new connection", lock.acquire(name("afterwards"))).await);
}

/// The broker receives only heartbeats, so the connection looks alive. A lease that no answer confirms for two
/// heartbeats is lost, even if the timeout for answers is longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_lost_if_no_answer_confirms_it() {
    let proxy = Proxy::to(&Broker::shared().await.plain_url()).await;
    let url = format!("{}?heartbeat=1s&timeout=60s", proxy.url());
    let lock = builder(&url).await.ttl(Duration::from_secs(3600)).renew(Renew::Off).build().unwrap();
    let held = lock.acquire(name("unheard")).await.unwrap();
    until_quiet(&lock).await;
    proxy.deafen();
    // Half of the timeout for answers.
    let lost = tokio::time::timeout(Duration::from_secs(30), held.lost()).await;
    assert_eq!(lost, Ok(LossReason::SessionClosed), "the lease was lost only after the timeout for an answer");
}

/// A repeated attempt needs an answer from the broker. Otherwise, a paused process could rely on a lock that it has lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_is_not_repeated_without_the_broker() {
    let proxy = Proxy::to(&Broker::shared().await.plain_url()).await;
    let (store, request) = (client(&format!("{}?{PATIENT}", proxy.url())).await, request(&name("repeated")));
    // A slow broker first answers that the lock is held, even if it is free.
    let is_granted = async || matches!(store.try_acquire(&request).await.unwrap(), AcquireReply::Granted(_));
    eventually("the grant", is_granted).await;
    assert!(is_granted().await, "the broker does not confirm its grant");
    proxy.deafen();
    let mut attempt = std::pin::pin!(store.try_acquire(&request));
    let early = tokio::time::timeout(Duration::from_millis(500), &mut attempt).await;
    assert!(early.is_err(), "an answer without the broker: {early:?}");
    proxy.cut();
    let answer = attempt.await;
    assert!(answer.as_ref().is_err_and(BackendError::is_retryable), "{answer:?}");
}

/// Requests that wait for the same connection fail together if it cannot be established.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_wait_for_a_connection_fail_together() {
    let proxy = Proxy::to(&Broker::shared().await.plain_url()).await;
    let store = client(&format!("{}?{PATIENT}", proxy.url())).await;
    let first = proxy.came();
    let fail_connection = async |number| {
        eventually("a new connection", async || proxy.came() >= first + number).await;
        proxy.cut();
    };
    proxy.cut();
    // The driver fails a request before it marks the connection as ended. Only a new attempt shows that the client knows.
    let knows = eventually("the client connects again", async || store.ping().await.is_err() && proxy.came() > first);
    join(knows, fail_connection(1)).await;
    let requests: Vec<Request> = (0..10).map(|_| request(&name("together"))).collect();
    let attempts = join_all(requests.iter().map(|request| store.try_acquire(request)));
    let (answers, ()) = join(soon("all answers", attempts), fail_connection(2)).await;
    assert!(answers.iter().all(|answer| matches!(answer, Err(error) if error.is_retryable())), "{answers:?}");
    // A later request connects again.
    assert!(join(store.try_acquire(&requests[0]), fail_connection(3)).await.0.is_err());
    assert_eq!(proxy.came(), first + 3);
}

/// The broker grants a lock after the acquisition has failed for lack of an answer. The next client gets the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_grant_is_released() {
    let url = Broker::shared().await.url();
    let (proxy, other, key) = (Proxy::to(&Broker::shared().await.plain_url()).await, locker(&url).await, name("late"));
    other.acquire(&key).await.unwrap().release().await.unwrap();
    let late = locker(proxy.url()).await;
    let bystander = late.acquire(name("bystander")).await.unwrap();
    proxy.hold_from_consume();
    let error = soon("an error", late.key(&key).patience(Duration::ZERO).acquire()).await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
    proxy.open();
    drop(soon("the lock", other.acquire(&key)).await.unwrap());
    assert!(bystander.is_held(), "the connection ended");
}

/// An attempt is dropped on a thread without a runtime, before the broker has answered. The next client gets the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_dropped_outside_a_runtime_leaves_nothing() {
    let url = Broker::shared().await.url();
    let (proxy, other, key) =
        (Proxy::to(&Broker::shared().await.plain_url()).await, locker(&url).await, name("outside"));
    other.acquire(&key).await.unwrap().release().await.unwrap();
    let store = Arc::new(client(proxy.url()).await);
    proxy.hold_from_consume();
    let attempt = Box::pin({
        let (store, request) = (store.clone(), request(&key));
        async move { store.try_acquire(&request).await }
    });
    let sent = std::pin::pin!(proxy.held());
    let Either::Right(((), attempt)) = select(attempt, sent).await else { panic!("an answer") };
    std::thread::spawn(move || drop(attempt)).join().unwrap();
    proxy.open();
    drop(soon("the lock", other.acquire(&key)).await.unwrap());
    store.ping().await.unwrap();
}

/// Renewals that are under way when the connection ends report the reason that every other loss has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_reports_the_end_of_the_session() {
    let proxy = Proxy::to(&Broker::shared().await.plain_url()).await;
    let lock = locker(&format!("{}?{PATIENT}", proxy.url())).await;
    // The broker creates one queue after the other. Concurrent acquisitions would share one time limit.
    let mut held = Vec::new();
    for _ in 0..50 {
        held.push(lock.acquire(name("renewed")).await.unwrap());
    }
    let renewing = held.into_iter().map(|guard| async move {
        loop {
            if let Err(LockError::Lost { reason, .. }) = guard.extend(Duration::from_secs(20)).await {
                break reason;
            }
        }
    });
    let cut = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        proxy.cut();
    };
    let (reasons, ()) = soon("all losses", join(join_all(renewing), cut)).await;
    assert_eq!(reasons, [LossReason::SessionClosed; 50]);
}

/// The queue of a held lock is deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_queue_ends_the_lease() {
    let (broker, url) = (Broker::shared().await, Broker::shared().await.url());
    let (here, there, key) = (locker(&url).await, locker(&url).await, name("removed"));
    let held = here.acquire(&key).await.unwrap();
    let waiter = tokio::spawn({
        let (there, key) = (there.clone(), key.clone());
        async move { there.acquire(&key).await }
    });
    // The waiter must be in the queue before the deletion. Otherwise it could create the queue again, and RabbitMQ 3
    // would not notify the holder.
    eventually("a waiter", async || broker.control(&["list_consumers"]).await.matches(&key).count() == 2).await;
    Raw::connect(&url).await.delete(&key).await;
    assert_eq!(soon("the loss", held.lost()).await, LossReason::SessionClosed);
    let next = soon("the next holder", waiter).await.unwrap().unwrap();
    assert!(next.fencing_token() > held.fencing_token());
}

/// If the leader of a queue fails during a subscription, the broker repeats that step. RabbitMQ 3 then has the waiter twice, and a
/// cancellation removes only one of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_that_the_broker_has_repeated_does_not_keep_the_lock() {
    let broker = Broker::shared().await;
    let key = name("repeated");
    let first = locker(&broker.url()).await;
    let held = first.acquire(&key).await.unwrap();
    let waiter = client(&broker.url()).await;
    let request = request(&key);
    assert_matches!(waiter.try_acquire(&request).await.unwrap(), AcquireReply::Busy(_));
    let repeat = format!(
        r#"[Entry] = [Entry || Entry <- rabbit_amqqueue:consumers_all(<<"/">>), lists:member({{consumer_tag, <<"{tag}">>}}, Entry)],
        {{ok, Queue}} = rabbit_amqqueue:lookup(proplists:get_value(queue_name, Entry)),
        Consumer = {{<<"{tag}">>, proplists:get_value(channel_pid, Entry)}},
        {{ok, _, _}} = ra:process_command(amqqueue:get_pid(Queue), rabbit_fifo:make_checkout(Consumer, {{auto, 1, simple_prefetch}}, #{{}}))."#,
        tag = request.lease_id
    );
    broker.control(&["eval", &repeat]).await;

    waiter.release(&Claim::of(&request)).await.unwrap();
    held.release().await.unwrap();
    drop(soon("the lock", first.acquire(&key)).await.unwrap());
}

/// If the broker allows fewer channels than the client wants, the client stays below the broker's limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fewer_channels_than_the_client_wants() {
    let lock = locker(&strict_broker().url()).await;
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(lock.acquire(name("channel")).await.unwrap());
    }
    let error = lock.key(name("channel")).patience(Duration::ZERO).acquire().await.unwrap_err();
    assert!(error.to_string().contains("all 4 channels"), "{error}");
    assert!(held.iter().all(|guard| guard.is_held()));
}

/// A waiter whose task is not polled does not accept its grant. The next waiter then gets the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_that_is_not_polled_loses_its_grant() {
    let url = Broker::shared().await.url();
    let (holder, key, seen) = (locker(&url).await, name("hung"), Seen::default());
    let hung = builder(&url).await.add_observer(seen.clone()).build().unwrap();
    let next = builder(&url).await.add_observer(seen.clone()).build().unwrap();
    let held = holder.acquire(&key).await.unwrap();
    let mut unpolled = Box::pin(hung.acquire(&key));
    // Polls the acquisition until it is in the broker's wait queue.
    while seen.count("waiting") < 1 {
        assert!(poll_times(unpolled.as_mut(), 1).await.is_none(), "two holders");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let waiter = tokio::spawn({
        let (next, key) = (next.clone(), key.clone());
        async move { next.acquire(&key).await }
    });
    eventually("the second waiter is in the wait queue", async || seen.count("waiting") == 2).await;
    held.release().await.unwrap();
    soon("the second waiter gets the lock", waiter).await.unwrap().unwrap().release().await.unwrap();
    drop(soon("the first waiter gets the lock later", unpolled).await.unwrap());
}

/// A service can demand guarantees when it starts. Guarantees that RabbitMQ cannot give cause an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strong_fencing_is_refused() {
    let url = Broker::shared().await.url();
    let error = builder(&url).await.demand(Demand::new().fencing(Fencing::Strong)).build().unwrap_err();
    assert!(error.to_string().contains("Strong") && error.to_string().contains("Weak"), "{error}");
    let error = builder(&url).await.demand(Demand::new().server_expiry()).build().unwrap_err();
    assert_matches!(error, LockError::Unsupported { backend: "rabbitmq", .. });
    assert!(builder(&url).await.demand(Demand::new().fencing(Fencing::Weak).fair().notifies()).build().is_ok());
}

#[cfg(feature = "stress")]
mod long {
    use tasklock::locks::ReleaseOutcome;
    use tasklock_tests::logged;

    use super::*;

    /// An operator closes the connection of a holder. The holder learns of the loss, and the waiter gets the lock with a
    /// higher fencing token.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_connection_closed_by_an_operator() {
        let (broker, key) = (Broker::shared().await, name("closed"));
        broker.control(&["add_user", "doomed", "p"]).await;
        broker.control(&["set_permissions", "doomed", ".*", ".*", ".*"]).await;
        let (here, there) = (locker(&broker.url().replace("//", "//doomed:p@")).await, locker(&broker.url()).await);
        let held = here.acquire(&key).await.unwrap();
        let waiter = tokio::spawn({
            let (there, key) = (there.clone(), key.clone());
            async move { there.acquire(&key).await }
        });
        let connections = broker.control(&["list_connections", "pid", "user", "--no-table-headers"]).await;
        let doomed = connections.lines().filter_map(|line| line.strip_suffix("\tdoomed")).collect::<Vec<_>>();
        assert_eq!(doomed.len(), 1, "{connections}");
        broker.control(&["close_connection", doomed[0], "for the test"]).await;
        assert_eq!(soon("the loss", held.lost()).await, LossReason::SessionClosed);
        assert!(!held.is_held());
        let next = soon("the next holder", waiter).await.unwrap().unwrap();
        assert!(next.fencing_token() > held.fencing_token());
        assert_eq!(held.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
        assert!(next.is_held(), "the release of the former holder ended the next lease");
        assert!(here.acquire_if_free(&key).await.unwrap().is_none());
        next.release().await.unwrap();
        drop(soon("a new connection", here.acquire(&key)).await.unwrap());
    }

    /// An operator closes all connections. Every holder learns of the loss, and the waiter still gets its lock.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn all_connections_closed_by_an_operator() {
        let broker = Broker::shared().await;
        broker.control(&["add_vhost", "closed"]).await;
        broker.control(&["set_permissions", "-p", "closed", "guest", ".*", ".*", ".*"]).await;
        let url = format!("{}/closed", broker.plain_url());
        let (here, there, key) = (locker(&url).await, locker(&url).await, name("closed"));
        let mut held = vec![here.acquire(&key).await.unwrap()];
        for _ in 0..10 {
            held.push(here.acquire(name("closed")).await.unwrap());
        }
        let waiter = tokio::spawn({
            let (there, key) = (there.clone(), key.clone());
            // The broker may grant the lock on a connection that it closes next. So the guard is dropped at once.
            async move { there.acquire(&key).await.map(drop) }
        });
        broker.control(&["close_all_connections", "-p", "closed", "for the test"]).await;
        for guard in held {
            assert_eq!(soon("the loss", guard.lost()).await, LossReason::SessionClosed);
        }
        soon("the waiter", waiter).await.unwrap().unwrap();
        drop(soon("a new connection", here.acquire(&key)).await.unwrap());
    }

    /// The lock messages survive a kill of the broker, and fencing tokens still rise.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn lock_messages_survive_a_kill_of_the_broker() {
        let broker = Broker::start(Settings::default());
        let lock = builder(&broker.url()).await.patience(Duration::from_secs(120)).build().unwrap();
        let (key, idle) = (name("restarted"), name("idle"));
        for name in [&key, &idle] {
            lock.acquire(name).await.unwrap().release().await.unwrap();
        }
        // A broker that is killed right after it has created a queue may lose that queue. So the broker first shuts down in
        // good order once.
        broker.stop();
        broker.restart();
        let idle_token = soon("the lock", lock.acquire(&idle)).await.unwrap().fencing_token();
        let held = lock.acquire(&key).await.unwrap();
        until_quiet(&lock).await;
        broker.kill();
        assert_eq!(soon("the loss", held.lost()).await, LossReason::SessionClosed);
        let token = held.fencing_token();
        drop(held);
        let error = tasklock::connect(broker.url()).await.unwrap_err();
        assert!(error.is_retryable() && !error.is_contended(), "{error}");
        let waiter = tokio::spawn({
            let (lock, key) = (lock.clone(), key.clone());
            async move { lock.acquire(&key).await }
        });
        broker.restart();
        assert!(soon("the lock", waiter).await.unwrap().unwrap().fencing_token() > token);
        assert!(
            soon("the lock of the other connection", lock.acquire(&idle)).await.unwrap().fencing_token() > idle_token
        );
        // The difference is small, so this is still the old lock message with its old base.
        assert!(lock.acquire(&idle).await.unwrap().fencing_token().get() - idle_token.get() < 10);
    }

    /// A holder restarts the broker's consumer timeout after each `recheck`. If that is too late, the holder learns of the loss, and
    /// the log names the settings to change.
    #[tokio::test]
    async fn a_lease_outlives_a_consumer_timeout_above_recheck() {
        let broker = strict_broker();
        let (log, _gathering) = logged();
        let often = format!("{}&recheck=1s", broker.url());
        let (leader, rival, seldom) = (locker(&often).await, locker(&often).await, locker(&broker.url()).await);
        let (kept_key, lost_key) = (name("kept"), name("lost"));
        let kept = leader.acquire(&kept_key).await.unwrap();
        let waiter = tokio::spawn({
            let rival = rival.clone();
            async move { rival.acquire(kept_key).await }
        });
        // The leader's first delivery is now more than a tick of the broker older than the next one.
        eventually("a waiter", async || broker.consumers("kept").await == 2).await;
        let lost = seldom.acquire(&lost_key).await.unwrap();
        assert_eq!(soon("the loss", lost.lost()).await, LossReason::SessionClosed);
        let said = log.lines().join("\n");
        assert!(said.contains("consumer_timeout") && said.contains("recheck"), "{said}");
        assert!(
            soon("the next holder", rival.acquire(&lost_key)).await.unwrap().fencing_token() > lost.fencing_token()
        );
        // The timeout closes only that channel. The connection still works.
        drop(soon("another", seldom.acquire(name("another"))).await.unwrap());

        let token = kept.fencing_token();
        kept.extend(Duration::from_secs(20)).await.unwrap();
        assert!(!waiter.is_finished(), "two holders");
        assert_eq!(kept.release().await.unwrap(), ReleaseOutcome::Released);
        assert!(soon("the waiter", waiter).await.unwrap().unwrap().fencing_token() > token);
    }

    /// A user who may not publish cannot use a new name, and `doctor` says so. The locks that this user holds stay.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_refused_publication_loses_no_other_lock() {
        let broker = Broker::shared().await;
        let (other, known) = (locker(&broker.url()).await, [name("known"), name("known")]);
        for key in &known {
            other.acquire(key).await.unwrap().release().await.unwrap();
        }
        broker.control(&["add_user", "mute", "p"]).await;
        broker.control(&["set_permissions", "mute", ".*", "", ".*"]).await;
        let lock = locker(&broker.url().replace("//", "//mute:p@")).await;
        let held = lock.acquire(&known[0]).await.unwrap();
        let error = lock.acquire(name("new")).await.unwrap_err();
        assert!(error.to_string().contains("ACCESS_REFUSED") && !error.is_retryable(), "{error}");
        // This user cannot replace an old lock message either.
        for _ in 0..140 {
            lock.acquire(&known[1]).await.unwrap().release().await.unwrap();
        }
        let advice = lock.findings().await.unwrap().advice;
        assert_matches!(&advice[..], [only] if only.change.contains("set_permissions"));
        assert_eq!(other.findings().await.unwrap().advice, []);
        held.extend(Duration::from_secs(20)).await.unwrap();
    }

    /// The broker removes idle queues. The queue of a held lock stays.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn idle_queues_are_removed() {
        let broker = Broker::shared().await;
        // This policy overrides the ten minutes that tasklock sets for each queue, because the shorter time counts.
        broker.control(&["set_policy", "soon", "expiring", r#"{"expires":1000}"#, "--apply-to", "queues"]).await;
        let (lock, other) = (locker(&broker.url()).await, locker(&broker.url()).await);
        let (held_key, mark) = (name("expiring-held"), name("expiring-idle"));
        let held = lock.acquire(&held_key).await.unwrap();
        let waiter = tokio::spawn({
            let (other, key) = (other.clone(), held_key.clone());
            async move { other.acquire(&key).await }
        });
        let mut last = Vec::new();
        for n in 0..10 {
            let guard = lock.acquire(format!("{n}.{mark}")).await.unwrap();
            last.push(guard.fencing_token());
            guard.release().await.unwrap();
        }
        eventually("all idle queues are removed", async || broker.queues(&mark).await.is_empty()).await;
        assert!(held.is_held() && broker.queues(&held_key).await.len() == 1, "the queue of a held lock was removed");
        // A key that is used again gets a new queue, and a higher fencing token.
        for (n, before) in last.iter().enumerate() {
            assert!(lock.acquire(format!("{n}.{mark}")).await.unwrap().fencing_token() > *before);
        }
        let token = held.fencing_token();
        held.release().await.unwrap();
        assert!(soon("the waiter", waiter).await.unwrap().unwrap().fencing_token() > token);
    }
}
