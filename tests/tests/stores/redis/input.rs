//! Addresses, passwords and certificates, and the errors for wrong ones.

use std::{assert_matches, num::NonZeroU32, process::Command, time::Duration};

use tasklock::{
    LockError, Locker, RedisConfig, RedisLock, Ttl, Wait,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, Mode, ReleaseReply, RenewReply, Request},
    connect, connector, from_env,
    inspect::Owner,
    keys::Key,
    redis::{self, Client, Value},
    testing::until_quiet,
};
use tasklock_tests::{
    child::in_own_process,
    eventually, logged,
    servers::{RedisServer, RedisSettings, connection_to, free_port},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    runtime::Builder,
};

const LONG: Duration = Duration::from_secs(600);

async fn works(lock: &Locker) {
    let guard = lock.acquire("job").await.unwrap();
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    guard.release().await.unwrap();
    lock.ping().await.unwrap();
}

/// Returns the error of `connect`, which must contain this text and no password.
async fn refused(url: &str, says: &str) -> LockError {
    let error = connect(url).await.unwrap_err();
    let shown = format!("{error} {error:?}");
    assert!(shown.contains(says), "{url}: {shown}");
    assert!(!shown.contains("hunter2"), "{shown}");
    error
}

#[tokio::test]
async fn every_kind_of_address_works() {
    let server = RedisServer::with(RedisSettings { tls: true, ..RedisSettings::default() });
    let url = server.plain_url();
    for url in [
        url.clone(),
        format!("{url}/3?timeout=20s&ttl=10s&wait=5s&prefix=p"),
        url.replace("redis://", "valkey://"),
        server.socket_url(),
        format!("{}?db=2", server.socket_url().replace("redis+unix:", "unix:")),
        server.tls_url(),
        server.tls_url().replace("rediss://", "valkeys://"),
    ] {
        works(&connect(&url).await.unwrap_or_else(|e| panic!("{url}: {e}"))).await;
    }
    works(&RedisLock::connect(&url).await.unwrap()).await;
    let own = RedisConfig::from_client(Client::open(url).unwrap()).timeout(Duration::from_secs(20)).unwrap();
    works(&Locker::new(own.connect().await.unwrap()).unwrap()).await;
    let databases: String = server.ask(&["INFO", "keyspace"]).await;
    for db in ["db0", "db2", "db3"] {
        assert!(databases.contains(db), "{databases}");
    }
}

#[tokio::test]
async fn invalid_addresses_are_refused() {
    for (url, says) in [
        ("redis://", "host"),
        ("redis:///0", ""),
        ("redis://h/hunter2", "a database that is no number"),
        ("redis://h?db=hunter2", "a database that is no number"),
        ("redis://h/-1", "a database that is no number"),
        ("redis://h/0/1", "a database that is no number"),
        ("redis://h/0#insecure", "after `#`"),
        ("rediss://h/#secure", "after `#`"),
        ("redis://h?pass=hunter2", "unknown parameter `pass`"),
        ("redis://h?timout=1s", "did you mean `timeout`?"),
        ("redis://h?timeout=1", "`timeout=1` is not a duration"),
        ("redis://h?timeout=1ms", "between 10 ms and 60 s"),
        ("redis://h?timeout=61s", "between 10 ms and 60 s"),
        ("redis://h?ca=/x.pem", "unknown parameter `ca`"),
        ("rediss://h?ca=/does/not/exist.pem", "cannot read `/does/not/exist.pem`"),
        ("rediss://h?cert=/x.pem", "must be used together"),
        ("redis+unix://host/socket", "names no socket"),
        ("redis+unix:///socket?db=x", "a database that is no number"),
        ("redis://h:port", ""),
        ("redis:user:hunter2@localhost", ""),
        ("redis:/user:hunter2@localhost", ""),
        ("redis:///:hunter2@localhost", ""),
        ("redis-cluster:user:hunter2@h1,h2", ""),
        ("redis://user:12/hunter2@localhost", "`%2F`"),
    ] {
        let error = refused(url, says).await;
        assert_matches!(error, LockError::InvalidUrl(_) | LockError::InvalidOption(_), "{url}: {error:?}");
        assert!(!error.is_retryable() && !error.is_contended());
    }
    for url in ["redis://h?timeout=1s&timeout=2s", "redis://h?tll=5s", "ftp://h", ":hunter2"] {
        let error = RedisConfig::from_url(url).unwrap_err();
        assert_matches!(error, LockError::InvalidUrl(_), "{url}: {error:?}");
        assert!(!error.to_string().contains("hunter2"));
    }
}

#[tokio::test]
async fn passwords() {
    let arguments = ["--requirepass", "hunter2"].map(str::to_owned).to_vec();
    let server = RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() });
    let with = |user: &str| server.url().replace("redis://", &format!("redis://{user}@"));
    let lock = connect(with(":hunter2")).await.unwrap();
    works(&lock).await;
    works(&connect(with("default:hunter2")).await.unwrap()).await;
    works(&connect(format!("{}?pass=hunter2", server.socket_url())).await.unwrap()).await;
    for url in
        [with(":hunter2hunter2"), with("nobody:hunter2"), server.url(), format!("{}?pass=x", server.socket_url())]
    {
        let error = refused(&url, "redis").await;
        assert_matches!(error, LockError::Backend(_));
        assert!(!error.is_retryable(), "the error must be permanent: {error}");
    }
    let config = RedisConfig::from_url(&with(":hunter2")).unwrap();
    let backend = config.clone().connect().await.unwrap();
    let builder = connector(with(":hunter2")).await.unwrap();
    for shown in [format!("{config:?}"), format!("{backend:?}"), format!("{builder:?}"), format!("{lock:?}")] {
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}

#[tokio::test]
async fn unreachable_servers() {
    let url = {
        let server = RedisServer::start();
        let url = server.plain_url();
        assert!(!refused(&format!("{url}/99"), "no such database").await.is_retryable());
        url
    };
    let error = refused(&url, "cannot be reached").await;
    assert!(error.is_retryable(), "the error must be retryable: {error}");
    assert!(refused("redis+unix:///does/not/exist", "cannot be reached").await.is_retryable());
    assert!(refused("redis://no-such-host.invalid", "no-such-host.invalid").await.is_retryable());
    let server = RedisServer::start();
    server.pause();
    assert!(refused(&format!("{}?timeout=100ms", server.plain_url()), "cannot be reached").await.is_retryable());
}

/// The error shows the answer of the other program.
#[tokio::test]
async fn ports_of_other_programs() {
    for (greets, answer, says) in [
        (false, "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n", "HTTP/1.1 400 Bad Request"),
        (true, "SSH-2.0-OpenSSH_9.9\r\n", "SSH-2.0-OpenSSH_9.9"),
        // As PostgreSQL does.
        (false, "", "closed the connection"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let other_program = tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                if !greets {
                    let _ = stream.read(&mut [0; 1024]).await;
                }
                let _ = stream.write_all(answer.as_bytes()).await;
                let _ = stream.shutdown().await;
                let _ = stream.read(&mut [0; 1024]).await;
            }
        });
        let error = refused(&url, says).await;
        assert!(error.to_string().contains("host and port"), "the error must say what to check: {error}");
        other_program.abort();
    }
}

#[tokio::test]
async fn certificates() {
    let server = RedisServer::with(RedisSettings { tls: true, ..RedisSettings::default() });
    works(&connect(server.tls_url()).await.unwrap()).await;
    let wrong_name = server.tls_url().replace("localhost", "127.0.0.1");
    let without_ca = server.tls_url().split('?').next().unwrap().to_owned();
    for url in [wrong_name, without_ca] {
        let error = refused(&url, "ertificate").await;
        assert!(matches!(error, LockError::Backend(_)) && !error.is_retryable(), "{error:?}");
    }
    // Without TLS to a TLS port, and with TLS to a plain port.
    let tls_port = server.tls_url().replace("rediss", "redis").split('?').next().unwrap().to_owned();
    let plain_port = server.plain_url().replace("redis://127.0.0.1", "rediss://localhost");
    for url in [tls_port, plain_port] {
        assert_matches!(refused(&url, "TLS").await, LockError::Backend(_));
    }
}

async fn is_refused(lock: &Locker, name: &str) {
    let error = lock.acquire_if_free(name).await.unwrap_err();
    assert!(error.to_string().contains("something other than a lock"), "{error}");
    assert!(!error.is_retryable() && !error.is_contended());
    assert!(lock.acquire(name).await.is_err(), "the acquisition must fail");
}

/// A key of a lock has a value of another type.
#[tokio::test]
async fn keys_of_another_type() {
    let server = RedisServer::start();
    let lock = connect(server.url()).await.unwrap();
    for part in ["owner", "leases"] {
        let _: Value = server.ask(&["LPUSH", &format!("{{tasklock:{part}}}:1:{part}"), "x"]).await;
    }
    is_refused(&lock, "owner").await;
    assert!(lock.acquire("leases").await.is_err());
    // Keys that only waiters or shared locks need.
    let other = connect(server.url()).await.unwrap();
    for (part, shared) in [("queue", false), ("names", false), ("holders", true), ("records", true)] {
        let at = format!("{{tasklock:{part}}}:1:{part}");
        let key = if shared { lock.rw(part).reader() } else { lock.key(part) };
        let held = key.acquire().await.unwrap();
        let _: Value = server.ask(&["DEL", &at]).await;
        let _: Value = server.ask(&["LPUSH", &at, "x"]).await;
        let error = other.key(part).wait(Duration::from_secs(30)).acquire().await.unwrap_err();
        assert!(matches!(error, LockError::Backend(_)) && !error.is_retryable(), "{part}: {error:?}");
        let _: Value = server.ask(&["DEL", &at]).await;
        drop(held);
        until_quiet(&lock).await;
        until_quiet(&other).await;
        let left: Vec<_> = server.keys().await.into_iter().filter(|(name, _)| name.contains(part)).collect();
        assert!(left.iter().all(|(_, ttl)| *ttl > 0), "{left:?}");
    }
    works(&lock).await;
    let fence = "{tasklock:}:1:fence";
    let _: Value = server.ask(&["DEL", fence]).await;
    let _: Value = server.ask(&["LPUSH", fence, "x"]).await;
    is_refused(&lock, "fence").await;
    let _: Value = server.ask(&["DEL", fence]).await;
    works(&lock).await;
    // A text that is no valid record counts as an unknown holder. The lock cannot be acquired, but it can be broken.
    let _: Value = server.ask(&["SET", "{tasklock:text}:1:owner", "something"]).await;
    assert!(lock.acquire_if_free("text").await.unwrap().is_none());
    assert!(!lock.inspect("text").await.unwrap().is_free());
    assert!(lock.break_lock("text").await.unwrap());
    assert!(lock.acquire_if_free("text").await.unwrap().is_some());
}

#[tokio::test]
async fn a_full_server_is_reported() {
    let arguments = ["--maxmemory", "1gb"].map(str::to_owned).to_vec();
    let server = RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() });
    let lock = connect(server.url()).await.unwrap();
    let _: Value = server.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
    let error = lock.acquire_if_free("job").await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("OOM"), "{error}");
    let _: Value = server.ask(&["CONFIG", "SET", "maxmemory", "0"]).await;
    works(&lock).await;
}

/// A full server refuses new data, but it still accepts renewals and releases.
#[tokio::test]
async fn a_full_server_accepts_renewals_and_releases() {
    let server = RedisServer::start();
    let store = RedisConfig::from_url(&server.url()).unwrap().connect().await.unwrap();
    let limit = async |bytes| server.ask::<Value>(&["CONFIG", "SET", "maxmemory", bytes]).await;
    let licences = connect(server.url()).await.unwrap().pool("licences");
    licences.extend(["CAD-1"]).await.unwrap();
    let pool = licences.acquire().await.unwrap().key().clone();
    let (of, eventually_free) = (NonZeroU32::MIN, async || licences.health().await.unwrap().free == 1);
    eventually("the licence is released", eventually_free).await;
    for mode in [Mode::Exclusive, Mode::Shared, Mode::Permit { of }, Mode::Member] {
        for in_doubt in [false, true] {
            let request = |ttl| {
                let (owner, now) = (Owner::named("test"), Clock::current().now());
                let key = if mode == Mode::Member { pool.clone() } else { Key::new("job").unwrap() };
                let mut request = Request::new(key, LeaseId::fresh(), ttl, Intent::Try, owner, now);
                request.mode = mode;
                request
            };
            let (held, unknown) = (request(Ttl::For(LONG)), request(Ttl::For(LONG)));
            assert_matches!(store.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
            limit("1").await;
            // Renewals with another ttl, as when a provisional grant is confirmed.
            let mut longer = Claim::of(&held);
            longer.in_doubt = in_doubt;
            for ttl in [Ttl::Never, Ttl::Never, Ttl::For(LONG * 2)] {
                longer.ttl = ttl;
                let renewed = store.renew(std::slice::from_ref(&longer)).await;
                assert_matches!(renewed[..], [Ok(RenewReply::Held { .. })], "{mode:?}, {ttl:?}: {renewed:?}");
            }
            let released = store.release(&longer).await;
            assert_matches!(released, Ok(ReleaseReply::Released), "{mode:?}, {in_doubt}: {released:?}");
            let mut nothing = Claim::of(&unknown);
            nothing.in_doubt = in_doubt;
            let withdrawn = store.release(&nothing).await;
            assert_matches!(withdrawn, Ok(ReleaseReply::NotHeld), "{mode:?}, {in_doubt}: {withdrawn:?}");
            limit("0").await;
        }
    }
}

/// Locks work without the right to subscribe or to publish.
#[tokio::test]
async fn rights() {
    let server = RedisServer::start();
    for (user, rights) in [("deaf", "-subscribe"), ("mute", "-publish")] {
        let words = ["ACL", "SETUSER", user, "on", ">hunter2", "~*", "&*", "+@all", rights];
        let _: Value = server.ask(&words).await;
    }
    let with = |user: &str| server.url().replace("redis://", &format!("redis://{user}:hunter2@"));
    works(&connect(with("deaf")).await.unwrap()).await;
    works(&connect(with("mute")).await.unwrap()).await;
}

/// The client uses the caller's own connection until it is closed, and then opens a new one.
#[tokio::test]
async fn the_connection_of_the_caller_is_used_until_it_closes() {
    let server = RedisServer::start();
    let client = Client::open(server.plain_url()).unwrap();
    let mut own = server.connection().await;
    let name: Value = redis::cmd("CLIENT").arg("SETNAME").arg("own").query_async(&mut own).await.unwrap();
    assert_eq!(name, Value::Okay);
    let id: i64 = redis::cmd("CLIENT").arg("ID").query_async(&mut own).await.unwrap();
    let config = RedisConfig::from_connection(client, own.clone());
    assert_eq!(config.parameters(), ["timeout", "replicas", "quarantine", "allow_eviction"]);
    let lock = Locker::new(config.connect().await.unwrap()).unwrap();
    works(&lock).await;
    let clients: String = server.ask(&["CLIENT", "LIST", "ID", &id.to_string()]).await;
    assert!(clients.contains("cmd=ping"), "the last command must use the connection of the caller: {clients}");
    // Notifications use a second connection. When the caller's connection is closed, both are replaced.
    let there = connect(server.url()).await.unwrap();
    for _ in 0..2 {
        let held = there.acquire("job").await.unwrap();
        let waiter = tokio::spawn({
            let lock = lock.clone();
            async move { lock.acquire("job").await.unwrap().release().await.unwrap() }
        });
        eventually("the waiter is in the wait queue", async || there.inspect("job").await.unwrap().waiters == Some(1))
            .await;
        let _: i64 = server.ask(&["CLIENT", "KILL", "ID", &id.to_string()]).await;
        held.release().await.unwrap();
        waiter.await.unwrap();
    }
    works(&lock).await;
}

/// A cluster node refuses keys of other nodes, so it cannot be used as a single server. A retry does not help.
#[tokio::test]
async fn a_node_of_a_cluster_is_no_single_server() {
    let node = || {
        let bus = free_port().to_string();
        let arguments = ["--cluster-enabled", "yes", "--cluster-require-full-coverage", "no", "--cluster-port", &bus];
        let arguments = arguments.map(str::to_owned).to_vec();
        (RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() }), bus)
    };
    let ((here, _), (there, bus)) = (node(), node());
    let _: Value = there.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).await;
    let _: Value = here.ask(&["CLUSTER", "MEET", "127.0.0.1", &there.port().to_string(), &bus]).await;
    eventually("the other node has the slots", async || {
        let nodes: String = here.ask(&["CLUSTER", "NODES"]).await;
        let info: String = here.ask(&["CLUSTER", "INFO"]).await;
        nodes.contains("0-16383") && info.contains("cluster_state:ok")
    })
    .await;
    let lock = connect(here.url()).await.unwrap();
    for error in [lock.acquire("job").await.unwrap_err(), lock.acquire_if_free("job").await.unwrap_err()] {
        assert!(matches!(error, LockError::Backend(_)) && !error.is_retryable() && !error.is_contended(), "{error:?}");
        let shown = error.to_string();
        assert!(shown.contains("MOVED") && shown.contains("cluster node"), "{shown}");
    }
    // A node with all slots works like a single server.
    works(&connect(there.url()).await.unwrap()).await;
}

/// The log does not show the password, even when the server rejects it.
#[tokio::test]
async fn no_secret_is_logged() {
    let arguments = ["--requirepass", "hunter2"].map(str::to_owned).to_vec();
    let server = RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() });
    let (seen, _gathering) = logged();
    let lock = connect(server.url().replace("redis://", "redis://:hunter2@")).await.unwrap();
    works(&lock).await;
    let mut own = connection_to(&server.plain_url().replace("redis://", "redis://:hunter2@")).await;
    for words in [
        &["CONFIG", "SET", "requirepass", "other"][..],
        &["CLIENT", "KILL", "TYPE", "normal"],
        &["CLIENT", "KILL", "TYPE", "pubsub"],
    ] {
        let _: Value = redis::cmd(words[0]).arg(&words[1..]).query_async(&mut own).await.unwrap();
    }
    eventually("the server refuses the client", async || lock.acquire_if_free("job").await.is_err()).await;
    eventually("the log reports the failure", async || seen.count("connect") > 0).await;
    assert_eq!(seen.count("hunter2"), 0, "{:?}", seen.lines());
}

#[test]
fn the_environment_names_a_server() {
    let mut server = None;
    let set_environment = |child: &mut Command| {
        let arguments = ["--requirepass", "hunter2"].map(str::to_owned).to_vec();
        let server = server.insert(RedisServer::with(RedisSettings { arguments, ..RedisSettings::default() }));
        child.env_remove("TASKLOCK_URL").env("IS_DEBUG", "true");
        child.env("REDIS_HOST", "127.0.0.1").env("REDIS_PORT", server.port().to_string());
        child.env("REDIS_DB", "1").env("REDIS_PASSWORD", "hunter2");
        child.env("DEFAULT_TIMEOUT_SEC", "0.2").env("DEFAULT_LOCK_DURATION_SEC", "60");
    };
    let body = async || {
        let (seen, _gathering) = logged();
        let lock = from_env().await.unwrap();
        let held = lock.key("job").wait(Wait::Forever).acquire().await.unwrap();
        assert!(held.remaining() > Duration::from_secs(50) && held.remaining() <= Duration::from_secs(60));
        let error = lock.acquire("job").await.unwrap_err();
        assert_matches!(error, LockError::Timeout { .. });
        assert!(seen.count("Acquired {") > 0, "IS_DEBUG changes nothing: {:?}", seen.lines());
    };
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    in_own_process(set_environment, || runtime().block_on(body()));
}

/// Other clients may disconnect, so the error is retryable.
#[tokio::test]
async fn too_many_clients_are_a_retryable_error() {
    let server = RedisServer::start();
    let _others = [server.connection().await, server.connection().await];
    let _: Value = server.ask(&["CONFIG", "SET", "maxclients", "1"]).await;
    for _ in 0..20 {
        let error = connect(server.url()).await.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("max number of clients"), "{error:?}");
    }
}

/// The recipe of `docs/locks.md`. Each `#[tokio::test]` has a runtime that ends with it.
#[test]
fn tests_with_their_own_runtimes_share_one_locker() {
    let server = RedisServer::with(RedisSettings::default());
    let shared = std::sync::OnceLock::new();
    let connect = || std::thread::scope(|scope| scope.spawn(|| tasklock::blocking::connect(server.url())).join());
    for _ in 0..3 {
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let lock = shared.get_or_init(|| connect().unwrap().unwrap()).as_async();
            works(lock).await;
            lock.value("job").set("done", LONG).await.unwrap();
            let holder = tasklock::connect(&server.url()).await.unwrap().acquire("job").await.unwrap();
            let release = async {
                eventually("a waiter", async || lock.inspect("job").await.unwrap().waiters == Some(1)).await;
                holder.release().await.unwrap();
            };
            let (waited, ()) = tokio::join!(lock.synchronized("job", async {}), release);
            waited.unwrap();
        });
    }
}
