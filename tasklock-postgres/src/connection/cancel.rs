//! Cancels the statement in progress on a connection.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tasklock_core::backend::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_postgres::{
    CancelToken, Config,
    config::Host,
    tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream},
};

/// Sends the request, and returns whether it has arrived.
pub(super) type Cancel = Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// Prepares the request for a connection to the one host of `config`.
pub(super) fn prepare<T, C>(token: CancelToken, config: Config, tls: T) -> Cancel
where
    T: MakeTlsConnect<Lingering, TlsConnect = C> + Clone + Send + Sync + 'static,
    C: TlsConnect<Lingering, Stream: Send + 'static, Future: Send + 'static> + Send + 'static,
{
    Box::new(move || {
        let token = token.clone();
        let config = config.clone();
        let name = match config.get_hosts() {
            [Host::Tcp(name)] => name,
            _ => "",
        };
        let tls = tls.clone().make_tls_connect(name).ok().map(LingeringTls);
        Box::pin(async move {
            let Some((socket, tls)) = open_socket(&config).await.zip(tls) else { return false };
            token.cancel_query_raw(socket, tls).await.is_ok()
        })
    })
}

async fn open_socket(config: &Config) -> Option<Lingering> {
    let port = *config.get_ports().first()?;
    Some(Lingering(match config.get_hosts().first()? {
        Host::Tcp(_) => Box::new(TcpStream::connect((*config.get_hostaddrs().first()?, port)).await.ok()?),
        #[cfg(unix)]
        Host::Unix(folder) => {
            Box::new(tokio::net::UnixStream::connect(folder.join(format!(".s.PGSQL.{port}"))).await.ok()?)
        }
    }))
}

trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// A socket whose shutdown waits until the server has closed it, as in psql. `tokio-postgres` would close at once, and
/// pgbouncer would then drop the cancel request.
pub(super) struct Lingering(Box<dyn Socket>);

impl AsyncRead for Lingering {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for Lingering {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Wait for EOF, because the server sends no reply. With TLS, the close may look like an error.
        let _ = ready!(self.poll_read(cx, &mut ReadBuf::new(&mut [0])));
        Poll::Ready(Ok(()))
    }
}

impl TlsStream for Lingering {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

/// A TLS connector that wraps its stream in [`Lingering`], because TLS has its own shutdown, which must wait, too.
struct LingeringTls<C>(C);

impl<C: TlsConnect<Lingering, Stream: Send + 'static, Future: Send + 'static>> TlsConnect<Lingering>
    for LingeringTls<C>
{
    type Stream = Lingering;
    type Error = C::Error;
    type Future = BoxFuture<'static, Result<Lingering, C::Error>>;

    fn connect(self, socket: Lingering) -> Self::Future {
        let handshake = self.0.connect(socket);
        Box::pin(async move { Ok(Lingering(Box::new(handshake.await?))) })
    }
}
