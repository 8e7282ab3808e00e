//! A holder keeps its lock through a peak of requests and a bad network.

use tasklock::{Locker, backend::LeaseId};
use tasklock_tests::keeping;

use crate::Server;

/// On a server of its own, so that the load delays no other test's requests.
pub async fn a_peak_costs_no_held_lock<S: Server>() {
    let server = S::start().await;
    keeping::a_peak_costs_no_held_lock(Locker::builder(server.client().await)).await;
}

/// The connections are dead, and then the replies are slow.
pub async fn a_holder_outlasts_a_bad_network<S: Server>() {
    let (server, prefix) = (S::shared().await, format!("test-{}", LeaseId::fresh()));
    let connect = async |port| Locker::builder(server.connect(&server.url_at(port)).await).prefix(prefix);
    keeping::a_holder_outlasts_a_bad_network(server.port(), connect).await;
}
