//! Logs in at one address of one host, with or without TLS.

use std::{net::IpAddr, pin::Pin};

use futures_util::{Stream, stream};
use tasklock_connect::Credentials;
use tasklock_core::__private::warn;
use tokio_postgres::{
    AsyncMessage, Client, Config, Error, NoTls, Socket,
    config::{SslMode, SslNegotiation},
    tls::{MakeTlsConnect, TlsConnect},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{
    config::{
        encryption::{Encryption, Mode},
        hosts::Endpoint,
        passfile,
        target::Target,
    },
    connection::cancel::{self, Cancel, Lingering},
    error::{Cause, ConnectError},
};

/// An open connection. The client makes progress only while `messages` is being polled.
pub(super) struct Link {
    pub(super) client: Client,
    pub(super) messages: Pin<Box<dyn Stream<Item = Result<AsyncMessage, Error>> + Send>>,
    pub(super) cancel: Cancel,
}

/// `address` is `None` for a unix socket, which never has TLS.
pub(super) async fn log_in(
    target: &Target,
    endpoint: &Endpoint,
    address: Option<IpAddr>,
    credentials: &Credentials,
) -> Result<Link, ConnectError> {
    let mut config = target.driver.clone();
    config.host(&endpoint.name).port(endpoint.port).ssl_mode(SslMode::Disable);
    if let Some(address) = address {
        config.hostaddr(address);
    }
    let user = credentials.user().map_or_else(name_of_this_user, |user| Ok(user.to_owned()))?;
    config.user(&user);
    let password =
        credentials.password().map_or_else(|| passfile_password(target, endpoint, &user), |it| Ok(it.to_vec()));
    if let Ok(password) = &password {
        config.password(password);
    }
    let link = match address {
        Some(_) => connect_with_ssl_mode(&target.encryption, &config).await,
        None => connect(&config, NoTls).await,
    };
    link.map_err(|refusal| refusal.without_password(password.err()))
}

/// Fails in a container whose user ID has no entry in `/etc/passwd`.
fn name_of_this_user() -> Result<String, ConnectError> {
    whoami::username().map_err(|error| ConnectError::of_unnamed_user(&error.into()))
}

/// Reads the file for each connection, so that a new password needs no restart.
fn passfile_password(target: &Target, endpoint: &Endpoint, user: &str) -> Result<Vec<u8>, String> {
    let file = target.passfile.as_ref().ok_or("this user has no home directory")?;
    passfile::password(file, &endpoint.names(), endpoint.port, &target.database, user)
}

async fn connect<T, C>(config: &Config, tls: T) -> Result<Link, ConnectError>
where
    T: MakeTlsConnect<Socket, Stream: Send + 'static, TlsConnect: TlsConnect<Socket, Future: Send> + Send>,
    T: MakeTlsConnect<Lingering, TlsConnect = C> + Clone + Send + Sync + 'static,
    C: TlsConnect<Lingering, Stream: Send + 'static, Future: Send + 'static> + Send + 'static,
{
    let (client, mut connection) = config.connect(tls.clone()).await.map_err(ConnectError::of)?;
    let cancel = cancel::prepare(client.cancel_token(), config.clone(), tls);
    let messages = Box::pin(stream::poll_fn(move |cx| connection.poll_message(cx)));
    Ok(Link { client, messages, cancel })
}

/// `allow` and `prefer` make a second attempt, as in psql. A wrong password is not sent again without TLS.
async fn connect_with_ssl_mode(encryption: &Encryption, config: &Config) -> Result<Link, ConnectError> {
    match encryption.mode {
        Mode::Disable => connect(config, NoTls).await,
        Mode::Require => encrypted(encryption, config, SslMode::Require).await,
        Mode::Allow => match connect(config, NoTls).await {
            Err(first) if first.cause != Cause::Network => {
                encrypted(encryption, config, SslMode::Prefer).await.map_err(|second| first.then("with TLS", second))
            }
            first => first,
        },
        Mode::Prefer => match encrypted(encryption, config, SslMode::Prefer).await {
            Err(first) if first.cause == Cause::Rules || first.cause == Cause::Tls && encryption.may_fall_back => {
                let second = connect(config, NoTls).await;
                if second.is_ok() && first.cause == Cause::Tls {
                    warn(format_args!("postgres: a connection is not encrypted, because TLS failed: {}", first.text));
                }
                second.map_err(|second| first.then("without TLS", second))
            }
            first => first,
        },
    }
}

async fn encrypted(encryption: &Encryption, config: &Config, mode: SslMode) -> Result<Link, ConnectError> {
    let mut config = config.clone();
    let mut tls = encryption.tls.client_config().map_err(ConnectError::of_certificates)?;
    config.ssl_mode(mode);
    tls.enable_sni = encryption.sends_sni;
    if encryption.is_direct {
        config.ssl_negotiation(SslNegotiation::Direct);
        tls.alpn_protocols = vec![b"postgresql".to_vec()];
    }
    connect(&config, MakeRustlsConnect::new(tls)).await
}
