//! [`Reconnecting`]: an HTTP client for the SDK that gives up all idle connections when one of them fails.
//!
//! If the network has forgotten one connection, it has usually forgotten all. The SDK's pool would give each retry the
//! next dead one. It cannot close its idle connections, so this client replaces the whole pool. Requests in flight keep
//! their connections.

use std::{
    error::Error,
    io, iter, mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use aws_smithy_http_client::tls::TlsContext;
use aws_smithy_runtime_api::{
    box_error::BoxError,
    client::{
        http::{
            HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpClient,
            SharedHttpConnector,
        },
        orchestrator::HttpRequest,
        result::ConnectorError,
        runtime_components::{RuntimeComponents, RuntimeComponentsBuilder},
    },
};
use aws_smithy_types::config_bag::ConfigBag;
use tasklock_core::__private::{lock, when_overdue};
use tokio::time::Instant;

use crate::{rotation::Rotation, sdk::rotating_client};

/// A request that is dropped or overdue after this long replaces its pool. The value is below the 250 ms that a renewal
/// gets with a ttl of 2 s.
const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(200);

/// Clones share the connections.
#[derive(Clone, Debug)]
pub struct Reconnecting {
    tls: Arc<TlsContext>,
    rotation: Rotation,
    pool: Arc<Mutex<Arc<SharedHttpClient>>>,
}

/// Sends a request through the pool that was current at its start.
#[derive(Clone, Debug)]
struct PoolConnector {
    client: Reconnecting,
    pool: Arc<SharedHttpClient>,
    connector: SharedHttpConnector,
}

/// A request that has had no reply yet.
struct Unanswered<'a> {
    route: &'a PoolConnector,
    since: Instant,
    /// The position of the rotation when the request began.
    position: usize,
}

impl Reconnecting {
    /// Each pool is an [`http_client`](crate::sdk::http_client) with these CAs.
    #[must_use]
    pub fn new(tls: TlsContext) -> Self {
        let rotation = Rotation::default();
        let pool = Arc::new(rotating_client(tls.clone(), rotation.clone()));
        Reconnecting { tls: Arc::new(tls), rotation, pool: Arc::new(Mutex::new(pool)) }
    }
}

impl HttpClient for Reconnecting {
    fn http_connector(&self, settings: &HttpConnectorSettings, components: &RuntimeComponents) -> SharedHttpConnector {
        let pool = lock(&self.pool).clone();
        let connector = pool.http_connector(settings, components);
        SharedHttpConnector::new(PoolConnector { client: self.clone(), pool, connector })
    }

    /// The SDK loads the system's CAs here, so that they take no time from the first request.
    fn validate_base_client_config(
        &self,
        components: &RuntimeComponentsBuilder,
        config: &ConfigBag,
    ) -> Result<(), BoxError> {
        lock(&self.pool).validate_base_client_config(components, config)
    }
}

impl PoolConnector {
    /// Replaces the pool, unless another request has already done so, because many requests fail together.
    fn replace_pool(&self) {
        let mut current = lock(&self.client.pool);
        if Arc::ptr_eq(&current, &self.pool) {
            *current = Arc::new(rotating_client(TlsContext::clone(&self.client.tls), self.client.rotation.clone()));
        }
    }
}

impl HttpConnector for PoolConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let route = self.clone();
        HttpConnectorFuture::new(async move {
            let position = route.client.rotation.position();
            let mut unanswered = Some(Unanswered { route: &route, since: Instant::now(), position });
            let reply = when_overdue(route.connector.call(request), || drop(unanswered.take())).await;
            if reply.is_ok() {
                route.client.rotation.note_reply(position);
            }
            match &reply {
                Err(error) if is_broken_connection(error) => route.replace_pool(),
                Err(error) if error.is_timeout() => route.client.rotation.skip(position),
                // A late reply shows that the server is only slow. Restore its pool, because a new connection would be
                // slow to open.
                Ok(_) if unanswered.is_none() => *lock(&route.client.pool) = route.pool.clone(),
                _ => {}
            }
            mem::forget(unanswered);
            reply
        })
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.since.elapsed() >= UNRESPONSIVE_AFTER {
            self.route.client.rotation.skip_if_silent(self.position);
            self.route.replace_pool();
        }
    }
}

/// Returns whether an established connection has failed.
///
/// A failure to connect does not count, because the idle connections may then be all that still works. The SDK reports
/// that failure as a timeout, or as an I/O error of a kind not listed here.
fn is_broken_connection(error: &ConnectorError) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};

    let causes = iter::successors(Error::source(error), |cause| (*cause).source());
    let mut kinds = causes.filter_map(|cause| cause.downcast_ref().map(io::Error::kind));
    error.is_other()
        || kinds.any(|kind| matches!(kind, BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof))
}
