//! Connections that keep working, but carry their replies at only 27 kbit/s together.

#[cfg(feature = "stress")]
mod long {
    use std::{
        iter::repeat_n,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::SeqCst},
        },
        time::Duration,
    };

    use futures_util::future::try_join_all;
    use tasklock::{Locker, connect, redis::Value};
    use tasklock_tests::{
        eventually, logged,
        servers::{Proxy, RedisServer, RedisSettings},
    };
    use tokio::{
        io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
        sync::Mutex,
        task::JoinSet,
        time::sleep,
    };

    /// Longer than the default ttl, so that a lease survives only if it is renewed.
    const DURATION: Duration = Duration::from_secs(35);
    const TIME_PER_BYTE: Duration = Duration::from_micros(300);

    #[derive(Clone, Copy, PartialEq, Debug)]
    enum Narrow {
        PresentConnections,
        AllConnections,
    }

    #[derive(Debug)]
    struct Outcome {
        successes: usize,
        failures: usize,
        lost_leases: usize,
        new_connections: usize,
    }

    async fn forward(
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        link: &Mutex<()>,
        is_narrow: impl Fn() -> bool,
    ) {
        let mut buffer = [0; 200];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if is_narrow() {
                let _busy = link.lock().await;
                sleep(TIME_PER_BYTE * length as u32).await;
            }
            drop(to.write_all(&buffer[..length]).await);
        }
    }

    /// Returns a proxy and a number. The connections with a lower number are narrow.
    async fn narrowing_proxy(server: &RedisServer) -> (Proxy, Arc<AtomicUsize>) {
        let first_wide = Arc::new(AtomicUsize::new(0));
        let (limit, numbers) = (first_wide.clone(), AtomicUsize::new(0));
        let link = Arc::new(Mutex::new(()));
        let proxy = Proxy::with(server.port(), move |mut client, mut server| {
            let (link, limit, number) = (link.clone(), limit.clone(), numbers.fetch_add(1, SeqCst));
            async move {
                let is_narrow = || number < limit.load(SeqCst);
                let ((requests, to_client), (replies, to_server)) = (client.split(), server.split());
                tokio::select! {
                    () = forward(requests, to_server, &link, || false) => {}
                    () = forward(replies, to_client, &link, is_narrow) => {}
                }
            }
        })
        .await;
        (proxy, first_wide)
    }

    /// Holds 20 locks, waits for 60 others, and lets `tasks` tasks keep taking locks of their own.
    async fn run(narrow: Narrow, tasks: usize) -> Outcome {
        let server = RedisServer::start();
        let (proxy, first_wide) = narrowing_proxy(&server).await;
        let lock = connect(format!("redis://127.0.0.1:{}", proxy.port())).await.unwrap();
        let guards = try_join_all((0..20).map(|number| lock.acquire(format!("held={number}")))).await.unwrap();
        lock.synchronized("warm-up", async {}).await.unwrap();

        let counts = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
        let mut workers = JoinSet::new();
        let other = connect(format!("redis://127.0.0.1:{}", server.port())).await.unwrap();
        let mut foreign_guards = Vec::new();
        for key in (0..60).map(|number| format!("awaited={number}")) {
            foreign_guards.push(other.acquire(&key).await.unwrap());
            let (waiter, counts) = (lock.key(key).wait(2 * DURATION), counts.clone());
            workers.spawn(async move {
                counts[usize::from(waiter.acquire().await.is_err())].fetch_add(1, SeqCst);
            });
        }
        for number in 0..tasks {
            let (lock, counts) = (lock.clone(), counts.clone());
            workers.spawn(async move {
                // The tasks start one by one, as requests do.
                sleep(Duration::from_secs(5) * number as u32 / tasks as u32).await;
                loop {
                    let result = lock.synchronized(format!("task={number}"), async {}).await;
                    counts[usize::from(result.is_err())].fetch_add(1, SeqCst);
                    sleep(Duration::from_millis(5) * tasks as u32).await;
                }
            });
        }
        let connections = proxy.accepted();
        first_wide.store(if narrow == Narrow::AllConnections { usize::MAX } else { connections }, SeqCst);
        sleep(DURATION).await;
        let outcome = Outcome {
            successes: counts[0].load(SeqCst),
            failures: counts[1].load(SeqCst),
            lost_leases: guards.iter().filter(|guard| !guard.is_held()).count(),
            new_connections: proxy.accepted() - connections,
        };
        println!("{narrow:?}, {tasks} tasks: {outcome:?}");
        outcome
    }

    #[tokio::test]
    async fn a_narrow_connection_is_replaced() {
        let outcome = run(Narrow::PresentConnections, 100).await;
        assert!(outcome.new_connections > 0 && outcome.successes > 2000 && outcome.lost_leases == 0, "{outcome:?}");
    }

    #[tokio::test]
    async fn a_narrow_connection_is_replaced_in_an_overload() {
        let outcome = run(Narrow::PresentConnections, 1000).await;
        assert!(outcome.new_connections > 0 && outcome.successes > 2000 && outcome.lost_leases == 0, "{outcome:?}");
    }

    #[tokio::test]
    async fn a_replacement_that_leads_to_another_master_repeats_the_last_releases() {
        let (log, _gathering) = logged();
        let with = |arguments: &str| {
            let arguments = arguments.split(' ').map(str::to_owned).collect();
            RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() })
        };
        let address = |port| format!("redis://127.0.0.1:{port}?quarantine=0&timeout=8s");
        let master = with("--repl-diskless-sync-delay 0");
        let replica = with(&format!("--replicaof 127.0.0.1 {}", master.port()));
        let (proxy, first_wide) = narrowing_proxy(&master).await;
        let lock = connect(address(proxy.port())).await.unwrap();
        let guard = lock.key("released").ttl(Duration::from_secs(600)).acquire().await.unwrap();
        let _: Value = master.ask(&["SET", "last", "1"]).await;
        eventually("the replica has the lock", async || replica.try_ask::<u64>(&["GET", "last"]).await.is_ok()).await;
        let _: Value = replica.ask(&["REPLICAOF", "NO", "ONE"]).await;
        guard.release().await.unwrap();
        let other = connect(address(replica.port())).await.unwrap();
        assert!(other.try_acquire("released").await.unwrap_err().is_contended());

        let _held = lock.acquire("held").await.unwrap();
        proxy.lead_to(replica.port());
        first_wide.store(proxy.accepted(), SeqCst);
        // All their replies take longer than the timeout, but those of one batch do not.
        let inspect = |lock: Locker| async move { lock.inspect("held").await };
        let _calls: JoinSet<_> = repeat_n(lock.clone(), 256).map(inspect).collect();
        eventually("the connection is replaced", async || log.count("replaced a connection") == 1).await;
        eventually("the lock is free", async || other.try_acquire("released").await.is_ok()).await;
        assert_eq!(log.count("connection lost"), 0);
    }

    #[tokio::test]
    async fn a_client_with_only_narrow_connections_keeps_its_leases_and_fails_no_call() {
        let outcome = run(Narrow::AllConnections, 100).await;
        assert!(outcome.failures == 0 && outcome.lost_leases == 0 && outcome.new_connections <= 2, "{outcome:?}");
    }
}
