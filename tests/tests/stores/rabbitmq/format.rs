//! Clients refuse a virtual host that a later format has marked, with no more permissions than the manual lists.

use lapin::{Connection, ConnectionProperties, options::QueueDeclareOptions, types::FieldTable};
use tasklock::connect;
use tasklock_tests::{
    Scene,
    servers::{Server as _, rabbitmq::Broker},
    shared::permissions::use_every_feature,
};

const MARKER: &str = "tasklock.1.later-format";

/// Returns the address of a new virtual host, for a new user with these queues.
async fn restricted(name: &str, queues: &str) -> String {
    let broker = Broker::shared().await;
    broker.control(&["add_vhost", name]).await;
    broker.control(&["add_user", name, "p"]).await;
    broker.control(&["set_permissions", "-p", name, name, queues, &format!(r"{queues}|^amq\.default$"), queues]).await;
    format!("{}/{name}", broker.plain_url().replace("//", &format!("//{name}:p@")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_format_is_refused() {
    let url = restricted("later", r"^tasklock\.1").await;
    // The check must leave no marker behind, and no channel in use.
    for _ in 0..2 {
        let lock = connect(format!("{url}?channels=1")).await.unwrap();
        lock.acquire("job").await.unwrap().release().await.unwrap();
    }

    let later = Connection::connect(&url, ConnectionProperties::default()).await.unwrap();
    let options = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    later.create_channel().await.unwrap().queue_declare(MARKER.into(), options, FieldTable::default()).await.unwrap();
    let error = connect(&url).await.unwrap_err();
    let text = error.to_string();
    assert!(!error.is_retryable() && text.contains(MARKER) && text.contains("upgrade tasklock"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_with_the_queues_of_one_prefix_still_locks() {
    let url = restricted("narrow", r"^tasklock\.1:billing:").await;
    let lock = connect(format!("{url}?prefix=billing")).await.unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_permissions_cause_no_denial() {
    let broker = Broker::shared().await;
    let url = restricted("documented", r"^tasklock\.1").await;
    let scene = Scene::on(broker).at(format!("{url}?timeout=30s"));
    use_every_feature(&scene).await;
    scene.locker().await.findings().await.unwrap();
    let log = broker.log();
    assert!(log.contains("vhost 'documented'") && !log.contains("refused for user 'documented'"), "{log}");
}
