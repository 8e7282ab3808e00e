//! Addresses, users, certificates, and the first example.

use tasklock::{LockError, RabbitLock, connect};
use tasklock_tests::{
    name,
    servers::{Server as _, rabbitmq::Broker},
    soon,
};

#[tokio::test]
async fn addresses() {
    for (url, says) in [
        ("amqp://user:hunter2@h?hartbeat=5s", "unknown parameter `hartbeat`, did you mean `heartbeat`?"),
        ("amqp://user:hunter2@h?heartbeat=2m", "1s to 60s"),
        ("amqp://user:hunter2@h/a/b", "virtual host"),
        ("amqp://127.0.0.1:1/hunter2@mq", "%2F"),
        ("amqp://user:hunter2@h?auth_mechanism=external", "`certfile`"),
        ("amqps://user:hunter2@h?cacertfile=/dev/zero", "limit of 16 MiB"),
        ("amqps://user:hunter2@h?ca=/nonexistent", "cannot read `/nonexistent`"),
    ] {
        let error = connect(url).await.unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(shown.contains(says) && !error.is_retryable(), "{url}: {shown}");
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}

/// Wrong users and virtual hosts cause permanent errors. An unreachable broker causes a temporary one. No error
/// contains a password.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_virtual_hosts() {
    let broker = Broker::shared().await;
    broker.control(&["add_user", "me", "p@ss/word"]).await;
    broker.control(&["add_vhost", "team/a"]).await;
    broker.control(&["set_permissions", "-p", "team/a", "me", ".*", ".*", ".*"]).await;
    broker.control(&["add_user", "reader", "p"]).await;
    broker.control(&["set_permissions", "-p", "/", "reader", "", "", ".*"]).await;
    let at = |user: &str, vhost: &str| format!("{}/{vhost}", broker.plain_url().replace("//", &format!("//{user}@")));

    let lock = RabbitLock::connect(at("me:p%40ss%2fword", "team%2fa")).await.unwrap();
    drop(lock.acquire(name("job")).await.unwrap());
    assert!(!format!("{lock:?}").contains("p@ss"), "{lock:?}");
    lock.ping().await.unwrap();

    for (url, says) in [
        (at("me:hunter2", "team%2fa"), "rejected this user or password"),
        (at("me:p%40ss%2fword", "nowhere"), "no such virtual host"),
        (at("me:p%40ss%2fword", ""), "no such virtual host"),
    ] {
        let error = connect(&url).await.unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(shown.contains(says) && !error.is_retryable(), "{shown}");
        assert!(!shown.contains("hunter2") && !shown.contains("p@ss") && !shown.contains("p%40ss"), "{shown}");
    }
    let error = connect(at("reader:p", "")).await.unwrap().acquire(name("job")).await.unwrap_err();
    assert!(error.to_string().contains("ACCESS_REFUSED") && !error.is_retryable(), "{error}");
    assert!(error.to_string().contains("rabbitmqctl set_permissions"), "{error}");

    let free = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap().local_addr().unwrap().port();
    let error = connect(format!("amqp://u:hunter2@127.0.0.1:{free}?timeout=2s")).await.unwrap_err();
    assert!(
        error.is_retryable() && !error.is_contended() && error.to_string().contains("cannot be reached"),
        "{error}"
    );
    assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
}

/// The server at this port accepts connections, but never answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_that_never_answers() {
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let error = soon("an end", connect(format!("amqp://127.0.0.1:{port}?timeout=200ms"))).await.unwrap_err();
    assert!(matches!(error, LockError::Backend(_)) && error.is_retryable(), "{error}");
    assert!(error.to_string().contains("200ms"), "{error}");
}

#[tokio::test]
async fn no_variant_of_an_address_shows_its_password() {
    let port = Broker::shared().await.port();
    let templates = [format!("amqp://app:PASSWORD@127.0.0.1:{port}/%2f?heartbeat=5s")];
    tasklock_tests::secrets::are_never_shown(&templates, port, tasklock::RabbitConfig::from_url).await;
}
