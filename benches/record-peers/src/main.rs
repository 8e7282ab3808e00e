//! A client for the benchmark of records that uses `kube-lease-manager` or `distributed-lock-mysql`. Its argument is the address
//! that tasklock uses. `benches/src/records/clients.rs` describes the lines of its input and output.

use std::{
    collections::HashMap,
    env,
    error::Error,
    io::stdin,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use distributed_lock_core::traits::{DistributedLock as _, LockHandle as _, LockProvider as _};
use distributed_lock_mysql::MySqlLockProvider;
use kube::{
    Config,
    client::ClientBuilder,
    config::{KubeConfigOptions, Kubeconfig},
};
use kube_lease_manager::LeaseManagerBuilder;
use sqlx::{Connection as _, MySqlConnection, Row as _};
use tokio::time::sleep;
use tower::util::MapRequestLayer;

type Failure = Box<dyn Error>;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Failure> {
    let url = env::args().nth(1).ok_or("the address of the server is missing")?;
    match url.strip_prefix("kubernetes://").and_then(|rest| rest.split_once("?kubeconfig=")) {
        Some((namespace, kubeconfig)) => on_kubernetes(namespace, kubeconfig).await,
        None => on_mysql(&url).await,
    }
}

async fn on_kubernetes(namespace: &str, kubeconfig: &str) -> Result<(), Failure> {
    static REQUESTS: AtomicU64 = AtomicU64::new(0);
    let count = MapRequestLayer::new(|request| {
        REQUESTS.fetch_add(1, Relaxed);
        request
    });
    let mut config =
        Config::from_custom_kubeconfig(Kubeconfig::read_from(kubeconfig)?, &KubeConfigOptions::default()).await?;
    config.proxy_url = None;
    let client = ClientBuilder::try_from(config)?.with_layer(&count).build();
    let mut managers = HashMap::new();
    let turn = async |key: &str, hold| {
        if !managers.contains_key(key) {
            // A waiter sleeps until the lease expires. So the shortest lease is the best for turns.
            let builder = LeaseManagerBuilder::new(client.clone(), key).with_duration(2).with_grace(1);
            managers.insert(key.to_owned(), builder.with_namespace(namespace).build().await?);
        }
        while !managers[key].changed().await? {}
        sleep(hold).await;
        Ok(managers[key].release().await?)
    };
    serve(turn, async || Ok(REQUESTS.load(Relaxed))).await
}

async fn on_mysql(url: &str) -> Result<(), Failure> {
    let url = format!("{url}?ssl-mode=disabled");
    let (provider, mut observer) = (MySqlLockProvider::new(&url).await?, MySqlConnection::connect(&url).await?);
    let turn = async |key: &str, hold| {
        // MariaDB refuses the timeout -1, which the crate sends for `None`.
        let handle = provider.create_lock(key).acquire(Some(Duration::from_secs(600))).await?;
        sleep(hold).await;
        Ok(handle.release().await?)
    };
    // The server counts the statements of all clients. The pings of the pool are not among them.
    let mut own = 0;
    let requests = async || {
        let row = sqlx::raw_sql("SHOW GLOBAL STATUS LIKE 'Questions'").fetch_one(&mut observer).await?;
        own += 1;
        Ok(row.try_get_unchecked::<&str, _>(1)?.parse::<u64>()? - own)
    };
    serve(turn, requests).await
}

async fn serve(
    mut turn: impl AsyncFnMut(&str, Duration) -> Result<(), Failure>,
    mut requests: impl AsyncFnMut() -> Result<u64, Failure>,
) -> Result<(), Failure> {
    for line in stdin().lines() {
        match line?.split_once(' ') {
            Some((key, hold)) => {
                turn(key, Duration::from_millis(hold.parse()?)).await?;
                println!();
            }
            None => println!("{}", requests().await?),
        }
    }
    Ok(())
}
