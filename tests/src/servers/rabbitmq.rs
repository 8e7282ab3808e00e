//! RabbitMQ brokers, proxies and clients for tests.

mod broker;
mod proxy;
mod raw;

pub use self::{
    broker::{Broker, Settings},
    proxy::Proxy,
    raw::{Raw, Taken},
};

use tasklock::{Locker, LockerBuilder, RabbitConfig, RabbitLock};

use crate::{connected, servers::PATIENCE};

/// Connects a backend. If a busy machine takes longer than the `timeout` in the address, this function tries again.
///
/// # Panics
///
/// If it cannot connect.
pub async fn client(url: &str) -> RabbitLock {
    let config = RabbitConfig::from_url(url).expect("an address");
    connected(|| config.clone().connect()).await
}

/// A locker with a connection of its own, and without a prefix. Its acquisitions outlast a slow broker.
///
/// # Panics
///
/// If it cannot connect.
pub async fn locker(url: &str) -> Locker {
    builder(url).await.build().expect("a locker")
}

/// As [`locker`], with settings to follow.
///
/// # Panics
///
/// If it cannot connect.
pub async fn builder(url: &str) -> LockerBuilder {
    Locker::builder(client(url).await).prefix("").patience(PATIENCE)
}
