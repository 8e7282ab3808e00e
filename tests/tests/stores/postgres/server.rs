//! The servers that the tests start.

use std::time::Duration;

use tasklock_tests::servers::postgres::{Bouncer, Postgres, Settings, shared};
use tokio::time::timeout;
use tokio_postgres::NoTls;

#[tokio::test]
async fn a_killed_server_keeps_its_data() {
    let server = Postgres::start(Settings::default());
    server.admin("CREATE TABLE kept AS SELECT 7 AS number").await;
    server.kill();
    server.restart();
    let row = server.client().await.query_one("SELECT number FROM kept", &[]).await.expect("a row");
    assert_eq!(row.get::<_, i32>(0), 7);
}

#[tokio::test]
async fn a_paused_server_answers_after_it_is_resumed() {
    let server = Postgres::start(Settings::default());
    let client = server.client().await;
    server.pause();
    let mut answer = Box::pin(client.batch_execute("SELECT 1"));
    assert!(timeout(Duration::from_millis(100), &mut answer).await.is_err(), "the paused server answered");
    server.resume();
    answer.await.expect("an answer");
}

#[tokio::test]
async fn the_pooler_forwards_the_role() {
    let pooler = Bouncer::start(shared().await);
    let (client, connection) = tokio_postgres::connect(&pooler.plain_url(), NoTls).await.expect("a connection");
    tokio::spawn(connection);
    let row = client.query_one("SELECT current_user::text", &[]).await.expect("a row");
    assert_eq!(row.get::<_, String>(0), "service");
}
