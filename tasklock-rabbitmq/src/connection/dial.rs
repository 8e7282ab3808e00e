//! Reaches one of the brokers of an address, and logs in.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::pin,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use futures_io::{AsyncRead, AsyncWrite};
use lapin::{
    Channel, Connection, ConnectionProperties,
    runtime::default_runtime,
    tcp::{AsyncTcpStream, RustlsConnector},
    uri::{AMQPAuthority, AMQPQueryString, AMQPScheme, AMQPUri, AMQPUserInfo},
};
use tasklock_connect::{Credentials, Host, TCP_HEAD_START, first_success};
use tasklock_core::{
    backend::{BackendError, Clock, Mono, StepResult},
    inspect::Owner,
};
use tokio::{net::lookup_host, time::timeout};

use crate::{
    config::{RabbitConfig, ServerName},
    error::{connect_timed_out, is_hang_up, unreachable},
};

/// How long a client waits for the reason why a broker has hung up.
const TLS_ALERT_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of TLS, and the name that the broker's certificate must have.
type TlsSettings = (RustlsConnector, String);

/// Opens the connections of one client.
#[derive(Default)]
pub(crate) struct Dialer {
    /// The index of the host to begin with: the last good one, or the one after the last failure.
    next: AtomicUsize,
    has_connected: AtomicBool,
}

/// A new connection.
pub(super) struct Dialed {
    pub(super) connection: Connection,
    pub(super) channel: Channel,
    pub(super) credentials: Credentials,
    /// The start of the connection attempt, which is before the broker received the first request.
    pub(super) sent: Mono,
}

impl Dialer {
    /// Connects to the first host that works, and tries each host once. A rejection is a permanent error only before
    /// the first successful connection. After that, the broker may just have received new passwords or certificates
    /// before this client.
    pub(super) async fn dial(&self, config: &RabbitConfig, clock: Clock) -> StepResult<Dialed> {
        let credentials = config.login.credentials().await?;
        let first = self.next.load(Ordering::Relaxed);
        let count = config.hosts.len();
        let mut errors = Vec::new();
        for index in (first..first + count).map(|index| index % count) {
            // The caller may drop this future while a host is silent.
            self.next.store(index + 1, Ordering::Relaxed);
            let sent = clock.now();
            match open(config, &config.hosts[index], &credentials).await {
                Ok((connection, channel)) => {
                    self.next.store(index, Ordering::Relaxed);
                    self.has_connected.store(true, Ordering::Relaxed);
                    return Ok(Dialed { connection, channel, credentials, sent });
                }
                Err(error) if !error.is_retryable() && !self.has_connected.load(Ordering::Relaxed) => {
                    return Err(error);
                }
                Err(error) if error.is_retryable() && count == 1 => return Err(error),
                Err(error) => errors.push(error.to_string()),
            }
        }
        errors.dedup();
        Err(BackendError::transient(errors.join("; ")))
    }
}

async fn open(config: &RabbitConfig, host: &Host, credentials: &Credentials) -> StepResult<(Connection, Channel)> {
    let shown = config.show(host);
    let limit = config.connect_timeout();
    let uri = uri(config, host, credentials)?;
    let tls = tls(config, host)?;
    let opened = timeout(limit, log_in(uri.clone(), tls.clone(), limit * 2)).await;
    let mut error = match opened.map_err(|_| connect_timed_out(&shown, tls.is_some(), limit))? {
        Ok(opened) => return Ok(opened),
        Err(error) => error,
    };
    if tls.is_some() && is_hang_up(&error) {
        error =
            timeout(limit.min(TLS_ALERT_TIMEOUT), read_alert(uri, tls.as_ref())).await.ok().flatten().unwrap_or(error);
    }
    Err(unreachable(&shown, tls.is_some(), error))
}

/// Opens a connection and its first channel. The driver connects on its own thread, which outlives this future by at
/// most `limit`.
async fn log_in(uri: AMQPUri, tls: Option<TlsSettings>, limit: Duration) -> lapin::Result<(Connection, Channel)> {
    let reach = async move |uri: AMQPUri, runtime| {
        let connect = |address| AsyncTcpStream::connect(&runtime, address);
        let stream = async { encrypt(connect_to_any_address(&uri, connect).await?, tls.as_ref()).await };
        Ok(timeout(limit, stream).await.map_err(io::Error::from)??)
    };
    let name = format!("tasklock {}", Owner::this_process());
    let properties = ConnectionProperties::default().with_connection_name(name.into());
    let connection = Connection::connector(uri, default_runtime()?, reach, properties).await?;
    let channel = connection.create_channel().await?;
    Ok((connection, channel))
}

/// With TLS 1.3, the broker refuses the client's certificate after the handshake. The client's first write then resets
/// the connection, and the reason is lost. So this function connects again, and only reads.
async fn read_alert(uri: AMQPUri, tls: Option<&TlsSettings>) -> Option<lapin::Error> {
    let runtime = default_runtime().ok()?;
    let stream = connect_to_any_address(&uri, |address| AsyncTcpStream::connect(&runtime, address)).await.ok()?;
    let mut stream = pin!(encrypt(stream, tls).await.ok()?);
    poll_fn(|cx| stream.as_mut().poll_read(cx, &mut [0])).await.err().map(Into::into)
}

/// The driver would try the addresses of a name in turn, so an unresponsive one would use up the whole time.
async fn connect_to_any_address<S, F>(uri: &AMQPUri, connect: impl Fn(SocketAddr) -> F + Send) -> io::Result<S>
where
    F: Future<Output = io::Result<S>> + Send,
{
    let addresses = lookup_host((uri.authority.host.as_str(), uri.authority.port)).await?;
    first_success(TCP_HEAD_START, addresses.map(connect)).await.map_err(|mut errors| {
        errors.pop().unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the host name does not resolve"))
    })
}

async fn encrypt<S>(stream: AsyncTcpStream<S>, tls: Option<&TlsSettings>) -> io::Result<AsyncTcpStream<S>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    match tls {
        Some((connector, name)) => stream.into_rustls(connector, name).await,
        None => Ok(stream),
    }
}

/// Returns the address for the driver. Its scheme is plain, because [`encrypt`] adds TLS.
fn uri(config: &RabbitConfig, host: &Host, credentials: &Credentials) -> StepResult<AMQPUri> {
    let userinfo = match (credentials.user(), credentials.password_text()?) {
        (None, None) => AMQPUserInfo::default(),
        (user, password) => {
            AMQPUserInfo { username: user.unwrap_or_default().into(), password: password.unwrap_or_default().into() }
        }
    };
    let query = AMQPQueryString {
        heartbeat: u16::try_from(config.requested_heartbeat().as_secs()).ok(),
        channel_max: config.channel_max,
        auth_mechanism: Some(config.mechanism),
        ..AMQPQueryString::default()
    };
    let port = host.port.unwrap_or(if config.tls.is_some() { 5671 } else { 5672 });
    let authority = AMQPAuthority { userinfo, host: host.name.clone(), port };
    Ok(AMQPUri { scheme: AMQPScheme::AMQP, authority, vhost: config.vhost.clone(), query })
}

/// Builds the TLS settings for a host from the current certificate files. Returns `None` if TLS is off.
fn tls(config: &RabbitConfig, host: &Host) -> StepResult<Option<TlsSettings>> {
    let Some(tls) = &config.tls else { return Ok(None) };
    let mut client = tls.client_config().map_err(|why| BackendError::fatal(config.shown.wrong(why).to_string()))?;
    client.enable_sni = config.server_name != ServerName::Disabled;
    let name = if let ServerName::Other(name) = &config.server_name { name } else { &host.name };
    Ok(Some((client.into(), name.clone())))
}
