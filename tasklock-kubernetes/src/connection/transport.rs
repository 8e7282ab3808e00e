//! Makes a client: TCP, a proxy, TLS and HTTP. This blocks, because it reads files.
//!
//! The connector of `kube` would reject a client certificate of X.509 version 1, as MicroK8s has it. It also tries the
//! addresses of a name in turn, so an unresponsive one would use up the whole time.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{HeaderValue, Uri};
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName};
use hyper_timeout::TimeoutConnector;
use hyper_util::{
    client::legacy::{
        self,
        connect::{
            Connect, HttpConnector,
            proxy::{SocksV5, Tunnel},
        },
    },
    rt::{TokioExecutor, TokioTimer},
};
use kube::{Client, Config, client::ConfigExt as _};
use percent_encoding::percent_decode_str;
use rustls::{ClientConfig, pki_types::ServerName, sign::SingleCertAndKey};
use tasklock_connect::{TCP_HEAD_START, certified_key, crypto_provider};
use tasklock_core::backend::StepResult;
use tower::{BoxError, ServiceBuilder};

use super::files;
use crate::error::{self, config_error};

pub(super) fn client(mut config: Config) -> StepResult<Client> {
    let tls = Tls::take_from(&mut config)?;
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_connection_attempt_delay(Some(TCP_HEAD_START));
    let client = match config.proxy_url.clone() {
        None => client_over(TimeoutConnector::new(tls.over(tcp)), config),
        Some(proxy) => match proxy.scheme_str() {
            Some("socks5" | "socks5h") => {
                client_over(TimeoutConnector::new(tls.over(SocksV5::new(proxy, tcp))), config)
            }
            Some("http" | "https") => {
                client_over(TimeoutConnector::new(tls.over(tunnel(proxy, tls.over(tcp)))), config)
            }
            _ => {
                return Err(config_error(
                    "`proxy-url` of the kubeconfig, or HTTPS_PROXY, must begin with `http://`, `https://` or `socks5://`",
                ));
            }
        },
    };
    client.map_err(|error| error::client(&error))
}

fn client_over<C>(mut connector: TimeoutConnector<C>, config: Config) -> kube::Result<Client>
where
    TimeoutConnector<C>: Connect + Clone + Send + Sync + 'static,
{
    connector.set_connect_timeout(config.connect_timeout);
    let http = legacy::Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(http);
    Ok(Client::new(service, config.default_namespace))
}

/// Connects through an HTTP proxy, with the user and password of its URL.
fn tunnel<C>(proxy: Uri, connector: C) -> Tunnel<C> {
    let login = proxy.authority().and_then(|authority| authority.as_str().rsplit_once('@'));
    let encoded = login.map(|(login, _)| BASE64_STANDARD.encode(percent_decode_str(login).collect::<Vec<_>>()));
    let header = encoded.and_then(|encoded| HeaderValue::try_from(format!("Basic {encoded}")).ok());
    header.into_iter().fold(Tunnel::new(proxy, connector), Tunnel::with_auth)
}

struct Tls {
    settings: Arc<ClientConfig>,
    server_name: Arc<dyn ResolveServerName + Send + Sync>,
}

impl Tls {
    /// Removes the client's certificate from `config`, so that `kube` only sets up the check of the server.
    fn take_from(config: &mut Config) -> StepResult<Self> {
        let identity = files::take_identity(&mut config.auth_info)?;
        // `kube` uses the default of the process, and panics if the program has two providers and has chosen none.
        let _ = crypto_provider().install_default();
        let mut settings = config.rustls_client_config().map_err(|error| error::client(&error))?;
        if let Some((chain, key)) = identity {
            let signer = settings.crypto_provider().key_provider.load_private_key(key).map_err(|_| {
                config_error("`client-key` is unsupported: use RSA of 2048 bits or more, P-256, P-384 or Ed25519")
            })?;
            let certified = certified_key(chain, signer).ok_or_else(|| {
                config_error(
                    "`client-key` of the kubeconfig belongs to a different certificate than `client-certificate`",
                )
            })?;
            settings.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        }
        let server_name: Arc<dyn ResolveServerName + Send + Sync> =
            match config.tls_server_name.clone().map(ServerName::try_from) {
                None => Arc::new(DefaultServerNameResolver::default()),
                Some(Ok(name)) => Arc::new(FixedServerNameResolver::new(name)),
                Some(Err(_)) => return Err(config_error("`tls-server-name` of the kubeconfig must be a host name")),
            };
        Ok(Tls { settings: Arc::new(settings), server_name })
    }

    /// Adds TLS to the connections of `connector`, unless their URL begins with `http://`.
    fn over<C>(&self, connector: C) -> HttpsConnector<C> {
        let is_https_only = false;
        HttpsConnector::new(connector, self.settings.clone(), is_https_only, self.server_name.clone())
    }
}
