//! Opens the stream of bytes to a server: TCP, TLS or a Unix socket.

use std::{io, path::PathBuf, time::Duration};

use tasklock_connect::{Shown, Tls};
use tasklock_core::backend::StepResult;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, lookup_host},
    task::JoinSet,
};

use crate::error;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Where a server listens.
#[derive(Clone)]
pub(crate) enum Socket {
    Tcp {
        host: String,
        port: u16,
        tls: Option<Box<Tls>>,
    },
    #[cfg_attr(not(unix), allow(dead_code))]
    Unix(PathBuf),
}

impl Socket {
    /// Parses `host:port`. Brackets around an IPv6 host are optional, because servers omit them.
    pub(crate) fn at(address: &str, tls: Option<&Tls>) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Some(Socket::Tcp { host, port: port.parse().ok()?, tls: tls.cloned().map(Box::new) })
    }

    /// Opens the stream. `timeout` applies separately to connecting and to the TLS handshake.
    pub(crate) async fn open(&self, address: &Shown, timeout: Duration) -> StepResult<Box<dyn Stream>> {
        let opened = async {
            Ok::<Box<dyn Stream>, _>(match self {
                Socket::Tcp { host, port, .. } => Box::new(tcp(host, *port, timeout).await?),
                #[cfg(unix)]
                Socket::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
                #[cfg(not(unix))]
                Socket::Unix(_) => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "this system has no Unix sockets"));
                }
            })
        };
        let opened = tokio::time::timeout(timeout, opened).await.unwrap_or_else(|_| Err(error::late(timeout)));
        let stream = opened.map_err(|error| error::unreachable(address, error.into()))?;
        #[cfg(feature = "tls")]
        if let Socket::Tcp { host, port, tls: Some(tls) } = self {
            return encrypted(stream, (host, *port), tls, address, timeout).await;
        }
        Ok(stream)
    }
}

/// Tries all addresses of the host at once, because some may be unresponsive.
async fn tcp(host: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let mut attempts: JoinSet<_> = lookup_host((host, port)).await?.map(TcpStream::connect).collect();
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the host name does not resolve");
    while let Some(attempt) = attempts.join_next().await {
        match attempt? {
            Ok(stream) => return tune(&stream, timeout).map(|()| stream),
            Err(failed) => error = failed,
        }
    }
    Err(error)
}

/// Sets `TCP_NODELAY` to send small requests at once and, where available, `TCP_USER_TIMEOUT` to detect dead
/// connections.
#[cfg_attr(not(any(target_os = "android", target_os = "linux")), allow(unused_variables))]
fn tune(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    #[cfg(any(target_os = "android", target_os = "linux"))]
    redis::io::tcp::socket2::SockRef::from(stream).set_tcp_user_timeout(Some(timeout))?;
    stream.set_nodelay(true)
}

#[cfg(feature = "tls")]
async fn encrypted(
    stream: Box<dyn Stream>,
    (host, port): (&str, u16),
    tls: &Tls,
    address: &Shown,
    timeout: Duration,
) -> StepResult<Box<dyn Stream>> {
    use std::sync::Arc;

    use tasklock_core::backend::BackendError;
    use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

    use crate::connection::stranger;

    let wrong = |reason: String| BackendError::fatal(format!("redis at {address}: {}", address.quote(reason)));
    let name = ServerName::try_from(host.to_owned()).map_err(|error| wrong(error.to_string()))?;
    let handshake = TlsConnector::from(Arc::new(tls.client_config().map_err(wrong)?)).connect(name, stream);
    let error = match tokio::time::timeout(timeout, handshake).await {
        Ok(Ok(stream)) => return Ok(Box::new(stream)),
        Ok(Err(error)) => error,
        Err(_) => error::late(timeout),
    };
    Err(stranger::explain_handshake(address, host, port, error).await)
}
