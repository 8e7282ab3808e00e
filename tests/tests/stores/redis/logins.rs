//! Passwords in all their spellings, and passwords that change while clients run.

use std::{
    convert::Infallible,
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::{
    Locker, QuorumConfig, RedisConfig,
    auth::{Credentials, CredentialsProvider},
    connect, connector,
    redis::{Client, Value},
};
use tasklock_tests::{
    eventually, logged,
    servers::{Folder, PATIENCE, RedisQuorum, RedisServer, RedisSettings, connection_to, free_port},
    soon,
    wait_queue::{got, waiting},
};

use super::restricted::{one_shard, settings};

const LONG: Duration = Duration::from_secs(600);

async fn works(url: &str) {
    let lock = connect(url).await.unwrap_or_else(|error| panic!("{url}: {error}"));
    lock.acquire("job").await.unwrap().release().await.unwrap();
    assert_eq!(lock.capabilities().notifies, !url.contains("quorum"), "{url}");
}

/// Returns the message of an error that is permanent, and has no password.
async fn refused(url: &str) -> String {
    let error = connect(url).await.unwrap_err();
    assert!(!error.is_retryable() && !format!("{error} {error:?}").contains("hunter2"), "{url}: {error:?}");
    error.to_string()
}

/// Gives the user `locks` this password, and no other.
async fn set_password(servers: &[RedisServer], password: &str) {
    for server in servers {
        let password = format!(">{password}");
        let _: Value =
            server.ask(&["ACL", "SETUSER", "locks", "on", "resetpass", &password, "~*", "&*", "+@all"]).await;
    }
}

async fn disconnect(servers: &[RedisServer]) {
    for server in servers {
        let _: Value = server.ask(&["CLIENT", "KILL", "USER", "locks"]).await;
    }
}

/// A sentinel that names this server, and never replaces it.
fn sentinel_of(server: &RedisServer, further: &str) -> RedisServer {
    let watch = format!("sentinel monitor mymaster 127.0.0.1 {} 2\n{further}\n", server.port());
    RedisServer::with(RedisSettings { sentinel: Some(watch), ..RedisSettings::default() })
}

/// A provider for the user `locks`, and the place of its password.
fn provider(valid_for: Option<Duration>) -> (CredentialsProvider, Arc<Mutex<&'static str>>) {
    let password = Arc::new(Mutex::new("first"));
    let present = password.clone();
    let provider = CredentialsProvider::new(move || {
        let credentials = Credentials::new("locks", *present.lock().unwrap());
        let credentials = valid_for.into_iter().fold(credentials, Credentials::valid_for);
        async { Ok::<_, Infallible>(credentials) }
    });
    (provider, password)
}

#[tokio::test]
async fn the_spellings_of_other_clients_work() {
    let server = RedisServer::with(settings(&["--requirepass", "hunter2"]));
    let (host, socket) = (format!("127.0.0.1:{}", server.port()), server.socket_url().replace("redis+unix://", ""));
    for url in [
        format!("redis://hunter2@{host}"),
        format!("redis://{host}?password=hunter2&db=1"),
        format!("redis://{host}/2?username=default&password=hunter2&db=2"),
        format!("redis://default@{host}?password=hunter2&protocol=resp3"),
        format!("redis://:hunter2@{host}/?protocol=3&family=0&socket_timeout=0.5&health_check_interval=30"),
        format!("unix://default:hunter2@{socket}?db=3"),
        format!("unix://{socket}?password=hunter2"),
    ] {
        works(&url).await;
    }
    let mut own = connection_to(&format!("redis://:hunter2@{host}")).await;
    let databases: String = tasklock::redis::cmd("INFO").arg("keyspace").query_async(&mut own).await.unwrap();
    assert!(["db0", "db1", "db2", "db3"].iter().all(|db| databases.contains(db)), "{databases}");
    for (url, says) in [
        (format!("redis://{host}"), "NOAUTH"),
        (format!("redis://hunter22@{host}"), "`redis://:password@host`"),
        (format!("redis://:hunter22@{host}"), "WRONGPASS"),
        (format!("redis://:hunter2@{host}?password=hunter2"), "two passwords"),
        (format!("redis://:hunter2@{host}?password_file=/x"), "remove one"),
        (format!("redis://{host}?password_file=/does/not/exist"), "/does/not/exist"),
        (format!("redis://{host}/1?db=2"), "two databases"),
        (format!("redis://{host}?ssl_cert_reqs=none"), "`rediss://`"),
    ] {
        let message = refused(&url).await;
        assert!(message.contains(says), "{url}: {message}");
    }
}

/// Other clients read the word as a user, and do not log in.
#[tokio::test]
async fn a_user_without_a_password_still_reaches_an_open_server() {
    let server = RedisServer::start();
    works(&server.url().replace("//", "//app@")).await;
}

/// The server repeats the arguments of a command that it does not know.
#[tokio::test]
async fn a_server_without_auth_or_hello_reveals_no_password() {
    let no_auth = RedisServer::with(settings(&["--rename-command", "AUTH", ""]));
    assert!(refused(&no_auth.url().replace("//", "//:hunter2@")).await.contains("unknown command"));
    let no_hello = RedisServer::with(settings(&["--rename-command", "HELLO", "", "--requirepass", "hunter2"]));
    let (url, (log, _gathering)) = (no_hello.url().replace("//", "//:hunter2@"), logged());
    let own = RedisConfig::from_client(Client::open(url.as_str()).unwrap()).connect().await.unwrap();
    for lock in [connect(&url).await.unwrap(), Locker::new(own).unwrap()] {
        lock.acquire("job").await.unwrap().release().await.unwrap();
        assert!(!format!("{:?} {:?}", lock.findings().await, log.lines()).contains("hunter2"));
    }
    assert!(refused(&no_hello.url()).await.contains("NOAUTH"));
}

#[tokio::test]
async fn every_scheme_reads_a_file_of_the_password() {
    let (folder, server, node) = (Folder::new(), [RedisServer::start()], [one_shard(&[]).await]);
    let (sentinel, quorum) = (sentinel_of(&server[0], "requirepass other"), RedisQuorum::start("timeout=30s").await);
    let (file, of_sentinel) = (folder.file("password"), folder.file("sentinel"));
    fs::write(&of_sentinel, "other\n").unwrap();
    let sentinels = format!("redis-sentinel://127.0.0.1:{}", sentinel.port());
    for (url, servers) in [
        (format!("{}&", server[0].url()), &server[..]),
        (format!("{}?", server[0].socket_url()), &server),
        (format!("{sentinels}?sentinel_password_file={}&", of_sentinel.display()), &server),
        (format!("redis-cluster://127.0.0.1:{}?", node[0].port()), &node),
        (format!("{}&", quorum.url()), &quorum.nodes),
    ] {
        let url = format!("{}password_file={}", url.replace("://", "://locks@"), file.display());
        set_password(servers, "first").await;
        fs::write(&file, "hunter2\n").unwrap();
        assert!(refused(&url).await.contains("WRONGPASS"), "{url}");
        fs::write(&file, "first\n").unwrap();
        let lock = connector(&url).await.unwrap().patience(PATIENCE).build().unwrap();
        set_password(servers, "second").await;
        fs::write(&file, "second\n").unwrap();
        disconnect(servers).await;
        soon("the client logs in again", lock.acquire("job")).await.unwrap().release().await.unwrap();
        lock.shutdown().await;
    }
    // A sentinel that is down does not turn a wrong password into an outage.
    let message = refused(&format!("{sentinels},127.0.0.1:{}?sentinel_pass=hunter2", free_port())).await;
    assert!(message.contains("WRONGPASS") && message.contains("sentinel_pass"), "{message}");
}

/// The server has the new password before the file has it.
#[tokio::test]
async fn a_holder_and_a_waiter_survive_a_rotation() {
    let (folder, server) = (Folder::new(), [RedisServer::start()]);
    let file = folder.file("password");
    set_password(&server, "first").await;
    fs::write(&file, "first").unwrap();
    let url = format!("{}&password_file={}", server[0].url().replace("//", "//locks@"), file.display());
    let locker = async || connector(&url).await.unwrap().patience(PATIENCE).build().unwrap();
    let (here, there) = (locker().await, locker().await);
    let held = here.key("job").ttl(LONG).acquire().await.unwrap();
    let waiter = waiting(&there, "job", &here, 0).await;
    let (log, _gathering) = logged();
    set_password(&server, "second").await;
    disconnect(&server).await;
    eventually("the log names the cause", async || log.count("WRONGPASS") > 0).await;
    fs::write(&file, "second").unwrap();
    let listeners = async || server[0].ask::<Vec<String>>(&["PUBSUB", "CHANNELS"]).await.len();
    eventually("both clients listen again", async || listeners().await == 2).await;
    eventually("the holder renews", async || held.extend(LONG).await.is_ok()).await;
    assert!(held.is_held());
    held.release().await.unwrap();
    got(waiter).await.release().await.unwrap();
}

#[tokio::test]
async fn a_provider_is_called_for_new_connections() {
    let (server, quorum) = ([RedisServer::start()], RedisQuorum::start("timeout=30s").await);
    let (provider, password) = provider(None);
    set_password(&server, "first").await;
    set_password(&quorum.nodes, "first").await;
    let one = RedisConfig::from_url(&server[0].url()).unwrap().credentials_from(provider.clone());
    let several = QuorumConfig::from_url(&quorum.url()).unwrap().credentials_from(provider);
    let builders = [Locker::builder(one.connect().await.unwrap()), Locker::builder(several.connect().await.unwrap())];
    *password.lock().unwrap() = "second";
    for (builder, servers) in builders.into_iter().zip([&server[..], &quorum.nodes]) {
        let lock = builder.patience(PATIENCE).build().unwrap();
        set_password(servers, "second").await;
        assert!(servers[0].ask::<u32>(&["CLIENT", "KILL", "USER", "locks"]).await > 0);
        disconnect(servers).await;
        soon("the client logs in again", lock.acquire("job")).await.unwrap().release().await.unwrap();
    }
}

/// The provider has the new password before the server accepts it.
#[tokio::test]
async fn open_connections_log_in_again() {
    let server = [RedisServer::start()];
    let (provider, password) = provider(Some(Duration::from_millis(300)));
    set_password(&server, "first").await;
    let config = RedisConfig::from_url(&format!("{}?timeout=60s", server[0].plain_url())).unwrap();
    let lock = Locker::new(config.credentials_from(provider).connect().await.unwrap()).unwrap();
    let (log, _gathering) = logged();
    *password.lock().unwrap() = "second";
    eventually("the log has a warning", async || log.count("cannot be renewed yet") == 1).await;
    lock.acquire("job").await.unwrap().release().await.unwrap();
    server[0].reset_counts().await;
    set_password(&server, "second").await;
    eventually("both connections have logged in", async || {
        let counts: String = server[0].ask(&["INFO", "commandstats"]).await;
        let of_auth = counts.lines().find_map(|line| line.strip_prefix("cmdstat_auth:")).unwrap_or_default();
        let count =
            |name: &str| of_auth.split(',').find_map(|field| field.strip_prefix(name)?.trim().parse::<u32>().ok());
        count("calls=") == count("failed_calls=").map(|failed| failed + 2) && !of_auth.is_empty()
    })
    .await;
    lock.acquire("job").await.unwrap().release().await.unwrap();
    assert_eq!(log.count("connection lost"), 0, "{:?}", log.lines());
}

#[tokio::test]
async fn no_variant_of_an_address_shows_its_password() {
    let server = RedisServer::start();
    let port = server.port();
    let templates = [
        format!("redis://app:PASSWORD@127.0.0.1:{port}/0?timeout=5s"),
        format!("redis://127.0.0.1:{port}?password=PASSWORD&db=1"),
        "rediss-sentinel://:PASSWORD@a:1,b:2/0?service=main".to_owned(),
        "unix:///run/redis.sock?db=1&pass=PASSWORD&timeout=1s".to_owned(),
        "cache:6380,password=PASSWORD,ssl=True".to_owned(),
    ];
    tasklock_tests::secrets::are_never_shown(&templates, port, RedisConfig::from_url).await;
    for address in tasklock_tests::secrets::addresses(&["redis-quorum://:PASSWORD@a,b,c/0?max_ttl=1m".to_owned()]) {
        let shown = format!("{:?}", QuorumConfig::from_url(&address));
        assert!(!tasklock_tests::secrets::has_mark(&shown), "{address}: {shown}");
    }
}
