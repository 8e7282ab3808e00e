//! Opens connections, with TLS and through a proxy.

use std::{
    error::Error,
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{Uri, uri::Scheme};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::{
    client::{
        legacy::connect::{
            HttpConnector,
            dns::{GaiAddrs, GaiFuture, GaiResolver, Name},
            proxy::Tunnel,
        },
        proxy::matcher::Matcher,
    },
    rt::TokioIo,
};
use tasklock_connect::Tls;
use tasklock_core::backend::{BackendError, BoxFuture};
use tokio::net::TcpStream;
use tower_service::Service;

use crate::error::Failure;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads the certificates anew for each connection.
#[derive(Clone)]
pub(super) struct Dialer {
    tls: Tls,
    proxies: Arc<Matcher>,
}

impl Dialer {
    pub(super) fn new(tls: Tls) -> Self {
        Dialer { tls, proxies: Arc::new(Matcher::from_env()) }
    }
}

/// A DNS resolver that resolves every subdomain of `localhost` to this machine. RFC 6761 specifies this, but few
/// systems implement it. A bucket's host can have such a name.
#[derive(Clone)]
struct Resolver;

impl Service<Name> for Resolver {
    type Response = GaiAddrs;
    type Error = io::Error;
    type Future = GaiFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> GaiFuture {
        let local = name.as_str().ends_with(".localhost").then(|| "localhost".parse().ok()).flatten();
        GaiResolver::new().call(local.unwrap_or(name))
    }
}

impl Service<Uri> for Dialer {
    type Response = MaybeHttpsStream<TokioIo<TcpStream>>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let Dialer { tls, proxies } = self.clone();
        Box::pin(async move {
            let mut tcp = HttpConnector::new_with_resolver(Resolver);
            tcp.enforce_http(false);
            tcp.set_nodelay(true);
            tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
            // A proxy could answer plain requests from its cache, and would see the keys of a role.
            if server.scheme() == Some(&Scheme::HTTP) {
                return Ok(MaybeHttpsStream::Http(tcp.call(server).await?));
            }
            let tls = tls.client_config().map_err(Failure::Tls)?;
            let Some(proxy) = proxies.intercept(&server) else {
                return HttpsConnector::from((tcp, tls)).call(server).await;
            };
            if proxy.uri().scheme() != Some(&Scheme::HTTP) {
                let problem =
                    "the proxy in HTTPS_PROXY or ALL_PROXY is not an `http://` proxy: list the S3 host in NO_PROXY";
                return Err(Failure::Explained(BackendError::fatal(problem)).into());
            }
            let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
            if let Some(login) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(login.clone());
            }
            HttpsConnector::from((tunnel, tls)).call(server).await
        })
    }
}
