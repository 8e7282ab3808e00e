//! Connections whose replies arrive after their time limit, or never. They only bridge the gap until the next one.

#[cfg(feature = "stress")]
mod long {
    use std::{sync::Arc, time::Duration};

    use futures_util::future::join_all;
    use tasklock::{Locker, Renew};
    use tasklock_tests::{
        eventually, logged,
        servers::{
            Proxy,
            postgres::{Bouncer, builder, locker, own_server, url_at},
        },
        shared::keeping::Renewals,
        soon,
    };
    use tokio::{
        io::copy_bidirectional,
        sync::{Semaphore, mpsc::UnboundedReceiver, oneshot},
    };

    /// No renewal is due during a test.
    const TTL: Duration = Duration::from_secs(600);
    const HEARTBEAT: &[u8] = b"SELECT pg_backend_pid(), ";
    const SESSIONS: &str = "SELECT FROM pg_stat_activity WHERE usename = 'service'";

    /// Lets the first heartbeat pass, which closes the client's other connection. The second one passes when the result is dropped.
    async fn stall(heartbeats: &mut UnboundedReceiver<oneshot::Sender<()>>) -> oneshot::Sender<()> {
        drop(soon("the first heartbeat", heartbeats.recv()).await);
        soon("the second heartbeat", heartbeats.recv()).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_holder_keeps_its_connection_while_no_login_succeeds() {
        let server = own_server().await;
        let (network, mut heartbeats) = Proxy::stopping_at(server.port(), HEARTBEAT).await;
        let url = format!("postgres://service@127.0.0.1:{}/postgres?timeout=2s", network.port());
        let held = builder(&url).await.ttl(TTL).build().unwrap().acquire("job").await.unwrap();
        server.admin("ALTER ROLE service CONNECTION LIMIT 0").await;
        let connections = network.accepted();

        let stalled = stall(&mut heartbeats).await;
        assert_eq!(server.count(SESSIONS).await, 1);
        eventually("the client tries to log in again", async || network.accepted() > connections).await;
        drop(stalled);
        eventually("a renewal", async || held.extend(TTL).await.is_ok()).await;
    }

    /// On a slow server, a sweep would time out, and so close the connection.
    #[tokio::test]
    async fn no_sweep_uses_the_last_connection() {
        const LATEST_SWEEP: Duration = Duration::from_secs(90);
        let (log, _gathering) = logged();
        let server = own_server().await;
        let fragile = Proxy::closing_at(server.port(), &["SELECT tasklock.sweep()"]).await;
        let (network, mut heartbeats) = Proxy::stopping_at(fragile.port(), HEARTBEAT).await;
        let lock = builder(&format!("{}?timeout=2s", url_at(network.port()))).await.ttl(TTL).build().unwrap();
        let first_sweep = tokio::time::sleep(LATEST_SWEEP);
        let held = lock.acquire("job").await.unwrap();
        server.admin("ALTER ROLE service CONNECTION LIMIT 0").await;

        let stalled = stall(&mut heartbeats).await;
        eventually("the heartbeat times out", async || log.count(NOT_LISTENING) > 0).await;
        drop(stalled);
        first_sweep.await;
        held.extend(TTL).await.unwrap();
    }

    /// The former primary still is writable, and has the lease.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_former_primary_that_wakes_up_is_not_used_again() {
        let primary = own_server().await;
        let standby = primary.synchronous_standby().await;
        let (network, mut heartbeats) = Proxy::stopping_at(primary.port(), HEARTBEAT).await;
        let hosts = format!("127.0.0.1:{},127.0.0.1:{}", network.port(), standby.port());
        let lock = builder(&format!("postgres://service@{hosts}/postgres?timeout=2s")).await.ttl(TTL).build().unwrap();
        let held = lock.acquire("job").await.unwrap();

        let stalled = stall(&mut heartbeats).await;
        network.hang();
        standby.admin("SELECT pg_promote()").await;
        eventually("the client uses the new primary", async || standby.count(SESSIONS).await > 0).await;
        drop(stalled);
        // A client with overlapping statements closes no connection for being idle.
        let is_left = async || {
            _ = tokio::join!(lock.inspect("a"), lock.inspect("b"));
            primary.count(SESSIONS).await == 0
        };
        eventually("the client has left the former primary", is_left).await;
        held.extend(TTL).await.unwrap();
    }

    /// The listener takes the only slot that becomes free. Its probe then needs the late connection.
    #[tokio::test]
    async fn a_holder_keeps_a_connection_if_only_one_login_succeeds() {
        let (log, _gathering) = logged();
        let server = own_server().await;
        // A client connects with two logins.
        let slots = Arc::new(Semaphore::new(2));
        let free_slots = slots.clone();
        let full_server = Proxy::with(server.port(), move |mut client, mut server| {
            let has_slot = free_slots.forget_permits(1) == 1;
            async move {
                if has_slot {
                    _ = copy_bidirectional(&mut client, &mut server).await;
                }
            }
        })
        .await;
        let (network, mut heartbeats) = Proxy::stopping_at(full_server.port(), HEARTBEAT).await;
        let lock = builder(&format!("{}?timeout=2s", url_at(network.port()))).await.ttl(TTL).build().unwrap();
        let held = lock.acquire("job").await.unwrap();

        let stalled = stall(&mut heartbeats).await;
        eventually("the heartbeat times out", async || log.count(NOT_LISTENING) > 0).await;
        drop(stalled);
        eventually("a renewal", async || held.extend(TTL).await.is_ok()).await;
        slots.add_permits(1);
        drop(soon("a heartbeat on the new connection", heartbeats.recv()).await);
        held.extend(TTL).await.unwrap();
        eventually("the late connection is closed", async || server.count(SESSIONS).await == 1).await;
    }

    const NOT_LISTENING: &str = "waiters poll until tasklock has connected again";

    /// A balancer leads nowhere while the primary is frozen. The primary wakes up, and answers all that is outstanding,
    /// before the balancer leads to the promoted standby. `prepare` uses the client before all that.
    async fn leaves_a_primary_that_wakes_up_before_the_next_login<T>(
        has_direct: bool,
        prepare: impl AsyncFnOnce(&Locker) -> T,
    ) {
        let (log, _gathering) = logged();
        let primary = own_server().await;
        primary.set_quarantine(0).await;
        let standby = primary.synchronous_standby().await;
        let balancer = Proxy::to(primary.port()).await;
        let url = url_at(balancer.port());
        let direct = if has_direct { format!("&direct={url}") } else { String::new() };
        let lock = builder(&format!("{url}?timeout=2s{direct}")).await.ttl(TTL).build().unwrap();
        let _prepared = prepare(&lock).await;
        // Without this setting, the former primary could grant nothing.
        primary.set("synchronous_standby_names", "").await;

        balancer.hang();
        primary.pause();
        standby.admin("SELECT pg_promote()").await;
        eventually("the heartbeat times out", async || log.count(NOT_LISTENING) > 0).await;
        primary.resume();
        eventually("the client uses a late connection", async || lock.inspect("job").await.is_ok()).await;
        balancer.lead_to(standby.port());

        eventually("the client has left the former primary", async || primary.count(SESSIONS).await == 0).await;
        let _held = locker(&standby.url()).await.acquire("job").await.unwrap();
        assert!(lock.acquire_if_free("job").await.unwrap().is_none(), "two holders");
    }

    #[tokio::test]
    async fn an_idle_client_leaves_a_primary_that_wakes_up_before_the_next_login() {
        leaves_a_primary_that_wakes_up_before_the_next_login(false, async |_| {}).await;
    }

    #[tokio::test]
    async fn a_client_with_direct_leaves_a_primary_that_wakes_up_before_the_next_login() {
        leaves_a_primary_that_wakes_up_before_the_next_login(true, async |_| {}).await;
    }

    /// Overlapping statements leave idle connections in the pool, which do not notice the freeze.
    #[tokio::test]
    async fn a_client_with_idle_connections_leaves_a_primary_that_wakes_up_before_the_next_login() {
        let overlap = async |lock: &Locker| join_all((0..8).map(|key| lock.inspect(format!("key:{key}")))).await;
        leaves_a_primary_that_wakes_up_before_the_next_login(false, overlap).await;
    }

    /// A renewal is overdue when the primary wakes up.
    #[tokio::test]
    async fn a_holder_leaves_a_primary_that_wakes_up_before_the_next_login() {
        let renew = Renew::Every(Duration::from_secs(1));
        let hold = async |lock: &Locker| lock.key("held").renew(renew).acquire().await.unwrap();
        leaves_a_primary_that_wakes_up_before_the_next_login(false, hold).await;
    }

    /// The pooler accepts a login, but the full server gives it no further connection. So it must reuse the stalled one.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_holder_behind_a_pooler_keeps_its_slot_in_a_full_server() {
        let server = own_server().await;
        let (network, mut heartbeats) = Proxy::stopping_at(server.port(), HEARTBEAT).await;
        let pooler = Bouncer::in_session_mode(network.port());
        let lock = builder(&format!("{}?timeout=2s", pooler.plain_url())).await.ttl(TTL).build().unwrap();
        let held = lock.acquire("job").await.unwrap();
        server.admin("ALTER ROLE service CONNECTION LIMIT 0").await;
        let connections = network.accepted();

        let stalled = stall(&mut heartbeats).await;
        // End the pooler's spare connection.
        server.admin("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query = 'DISCARD ALL'").await;
        eventually("the pooler tries to serve a new login", async || network.accepted() > connections).await;
        // The connection must stay open. Even a dropped one would for 1.3 s, while its statement is cancelled.
        tokio::time::sleep(Duration::from_secs(2)).await;
        drop(stalled);
        eventually("a renewal", async || held.extend(TTL).await.is_ok()).await;
    }

    /// Behind a pooler, other clients need the spare slots to recover from the same fault.
    #[tokio::test]
    async fn a_quiet_client_keeps_one_connection_after_it_has_reconnected() {
        let server = own_server().await;
        let (network, mut heartbeats) = Proxy::stopping_at(server.port(), HEARTBEAT).await;
        let lock = locker(&url_at(network.port())).await;
        join_all((0..8).map(|key| lock.inspect(format!("key:{key}")))).await;
        network.cut();
        let _stalled = stall(&mut heartbeats).await;
        assert_eq!(server.count(SESSIONS).await, 1);
    }

    /// Twelve clients use over half of the pooler's 20 connections, so each dead connection must make room for a new one.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn holders_behind_a_pooler_outlast_its_dead_connections() {
        let server = own_server().await;
        let network = Proxy::to(server.port()).await;
        let pooler = Bouncer::in_session_mode(network.port());
        let mut holders = Vec::new();
        for client in 0..12 {
            let renewals = Renewals::default();
            let lock = builder(&pooler.plain_url()).await.add_observer(renewals.clone()).build().unwrap();
            holders.push((lock.acquire(format!("job:{client}")).await.unwrap(), renewals));
        }
        network.freeze();
        join_all(holders.iter().map(|(guard, renewals)| renewals.keep(guard, 2))).await;
    }
}
