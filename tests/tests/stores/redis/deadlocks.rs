//! A deadlock between two processes.

use tasklock_tests::{Scene, eventually, servers::RedisServer};

#[tokio::test]
async fn both_processes_name_the_cycle() {
    let server = RedisServer::start();
    let scene = Scene::on(&server);
    let (mut one, mut two) = (scene.worker("6s&on_deadlock=log").await, scene.worker("10min&on_deadlock=log").await);
    one.order("nest a b").await;
    two.order("nest b a").await;
    let (ab, ba) = (format!("{} a b", one.pid()), format!("{} b a", two.pid()));
    assert_eq!(one.answer().await, format!("deadlock {ab}, {ba}"));
    assert_eq!(two.answer().await, format!("deadlock {ba}, {ab}"));

    let (lock, mut listed) = (scene.locker().await, Vec::new());
    let mut scan = lock.list("");
    while let Some(page) = scan.next().await.unwrap() {
        listed.extend(page.into_iter().map(|(key, _)| key.to_string()));
    }
    listed.sort();
    assert_eq!(listed, ["a", "b"]);
    let edges = async || server.keys().await.into_keys().filter(|key| key.contains("waits")).count();
    assert_eq!(edges().await, 2);

    one.kill().await;
    assert_eq!(two.answer().await, "nested");
    eventually("the values are gone", async || edges().await == 0).await;
    two.finish().await;
}
