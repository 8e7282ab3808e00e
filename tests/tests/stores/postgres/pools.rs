//! Locks over the connection pool that a service already has.

use tasklock::{
    backend::{AsyncLock, BoxFuture, StepResult},
    postgres::{Pool, PostgresConfig, Rows, tokio_postgres::NoTls},
};
use tasklock_tests::{
    servers::postgres::{
        Bouncer,
        pools::{Bb8, Deadpool, Sqlx},
        shared,
    },
    shared::suites::run_all,
};

async fn conforms<P: Pool>(make: impl Fn() -> P) {
    let config = PostgresConfig::from_url(&shared().await.url()).unwrap();
    run_all(async || config.clone().pool(make()).connect().await.unwrap()).await;
}

fn deadpool_at(url: String) -> Deadpool {
    let mut config = deadpool_postgres::Config::new();
    config.url = Some(url);
    Deadpool(config.create_pool(Some(deadpool_postgres::Runtime::Tokio1), NoTls).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deadpool() {
    let pool = deadpool_at(shared().await.plain_url());
    conforms(|| Deadpool(pool.0.clone())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bb8() {
    let manager =
        bb8_postgres::PostgresConnectionManager::new_from_stringlike(shared().await.plain_url(), NoTls).unwrap();
    let pool = bb8::Pool::builder().build(manager).await.unwrap();
    conforms(|| Bb8(pool.clone())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqlx() {
    let pool = sqlx::PgPool::connect(&shared().await.plain_url()).await.unwrap();
    conforms(|| Sqlx(pool.clone())).await;
}

/// A busy pooler can seem to be a server. Waiters must then poll, because no notification arrives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_notifications_waiters_poll() {
    let server = shared().await;
    let pooler = Bouncer::start(server);
    let pool = deadpool_at(server.plain_url());
    let store = PostgresConfig::from_url(&pooler.url()).unwrap().pool(pool).connect().await.unwrap();
    assert!(!store.capabilities().notifies);
}

/// Reaches one process of the server through a pooler, and seems to have reached another one.
struct Deceptive(Deadpool);

impl Pool for Deceptive {
    fn query<'a>(&'a self, sql: &'a str) -> BoxFuture<'a, StepResult<Rows>> {
        match sql {
            "SELECT pg_backend_pid()" => Box::pin(async { Ok(vec![vec![Some("1".to_owned())]]) }),
            _ => self.0.query(sql),
        }
    }
}

/// A busy pooler changes the processes between the statements that look for a pooler. Waiters then poll.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_pooler_is_no_other_database() {
    let pooler = Bouncer::start(shared().await);
    let pool = Deceptive(deadpool_at(pooler.plain_url()));
    let store = PostgresConfig::from_url(&pooler.url()).unwrap().pool(pool).connect().await.unwrap();
    assert!(!store.capabilities().notifies);
}
