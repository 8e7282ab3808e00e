//! [`Link`]: one connection to one member, with its login.

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use http::HeaderValue;
use tasklock_core::{__private::connect::reply_within, backend::BackendError};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::{grpc::Call, socket};
use crate::{
    config::{EtcdConfig, Member},
    error::{Failure, Kind},
    protocol::{
        self,
        messages::{Authenticate, Method},
    },
};

/// How long a retired connection stays open for the replies in flight.
const GRACE: Duration = Duration::from_millis(500);
/// The bytes that the server may send ahead, on one stream and on all.
const WINDOWS: (u32, u32) = (1 << 20, 4 << 20);

pub(crate) struct Link {
    config: Arc<EtcdConfig>,
    /// The position of the member in the address.
    pub(super) index: usize,
    /// Scheme and host of each request.
    server: String,
    sender: SendRequest<Bytes>,
    token: Option<HeaderValue>,
    watches: Arc<Semaphore>,
    retired: CancellationToken,
}

impl Link {
    /// Connects, logs in, and tests the member.
    pub(crate) async fn open(config: Arc<EtcdConfig>, index: usize) -> Result<Self, Failure> {
        let member = &config.members[index];
        let login = credentials(&config).await.map_err(|error| {
            Failure::new(if error.is_retryable() { Kind::Refused } else { Kind::Invalid }, &config.shown, error)
        })?;
        let opening = async {
            let mut link = Self::connect(config.clone(), index).await?;
            if let Some(login) = login {
                link.log_in(&login).await?;
            }
            link.test().await?;
            // Watches must leave streams for renewals. The server has named its limit by now.
            link.watches.add_permits((link.sender.current_max_send_streams() / 2).min(Semaphore::MAX_PERMITS));
            Ok(link)
        };
        within(&config, member, opening).await.map_err(|failure| match failure.kind {
            // With TLS 1.3, a server refuses the client's certificate only after the handshake.
            Kind::Closed | Kind::Cut if config.tls.is_some() => {
                failure.advise("check the port, and whether the server accepts `cert=` and `key=` of this client")
            }
            Kind::Closed | Kind::Cut => failure.advise("check the port, and whether the server demands `etcds://`"),
            Kind::LoggedOut if !config.login.has_password() => failure.into_kind(Kind::Invalid),
            _ => failure,
        })
    }

    async fn connect(config: Arc<EtcdConfig>, index: usize) -> Result<Self, Failure> {
        let member = &config.members[index];
        let socket = socket::open(&config, member, "h2").await;
        let socket = socket.map_err(|error| Failure::of_connecting(&member.shown, &error))?;
        let mut builder = Builder::new();
        builder.enable_push(false).initial_window_size(WINDOWS.0).initial_connection_window_size(WINDOWS.1);
        // Each dropped watch may still receive events, which count as errors of the peer.
        builder.max_local_error_reset_streams(None);
        let opened = builder.handshake(socket).await;
        let (sender, connection) = opened.map_err(|error| Failure::of_stream(&member.shown, &error))?;
        let retired = CancellationToken::new();
        let ending = retired.clone();
        tokio::spawn(async move {
            let _ended = ending.clone().drop_guard();
            tokio::select! {
                _ = connection => {}
                () = async { ending.cancelled().await; sleep(GRACE).await } => {}
            }
        });
        let server = format!("{}://{}", if config.tls.is_some() { "https" } else { "http" }, member.authority);
        Ok(Link { config, index, server, sender, token: None, watches: Arc::new(Semaphore::new(0)), retired })
    }

    async fn log_in(&mut self, login: &Authenticate) -> Result<(), Failure> {
        let reply = match self.call(login).await {
            // As `etcdctl` does, so that clients can get their passwords before the cluster demands them.
            Err(failure) if failure.kind == Kind::NoUsers => return Ok(()),
            reply => reply?,
        };
        let invalid = |_| Failure::new(Kind::Invalid, &self.member().shown, "the server's token is no valid header");
        let mut token = HeaderValue::try_from(reply.token).map_err(invalid)?;
        token.set_sensitive(true);
        self.token = Some(token);
        Ok(())
    }

    /// Succeeds if the member is in contact with a majority. etcd checks the rights of a read only after that.
    pub(crate) async fn test(&self) -> Result<(), Failure> {
        match self.call(&protocol::read(self.config.folder.key(""))).await {
            Err(failure) if failure.kind != Kind::Denied => Err(failure),
            _ => Ok(()),
        }
    }

    /// Sends a request with one reply, once and without a time limit.
    pub(crate) async fn call<M: Method>(&self, message: &M) -> Result<M::Reply, Failure> {
        self.start(message).await?.only().await
    }

    pub(crate) async fn start<M: Method>(&self, message: &M) -> Result<Call<M>, Failure> {
        Call::start(self.sender.clone(), &self.server, &self.member().shown, self.token.as_ref(), message).await
    }

    /// Returns `None` if the connection has no stream left for a watch.
    pub(crate) fn reserve_watch(&self) -> Option<OwnedSemaphorePermit> {
        self.watches.clone().try_acquire_owned().ok()
    }

    pub(super) fn is_watched(&self) -> bool {
        Arc::strong_count(&self.watches) > 1
    }

    pub(crate) fn member(&self) -> &Member {
        &self.config.members[self.index]
    }

    /// Takes the connection out of use, and closes it soon.
    pub(crate) fn retire(&self) {
        self.retired.cancel();
    }

    pub(super) fn is_retired(&self) -> bool {
        self.retired.is_cancelled()
    }

    pub(crate) async fn retired(&self) {
        self.retired.cancelled().await;
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.retire();
    }
}

/// Limits a request to the timeout, unless the core knows that the store is slow.
pub(crate) async fn within<T>(
    config: &EtcdConfig,
    member: &Member,
    request: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let late = || Failure::new(Kind::InDoubt, &member.shown, format!("no reply within {:?}", config.timeout));
    reply_within(config.timeout, request).await.ok_or_else(late)?
}

async fn credentials(config: &EtcdConfig) -> Result<Option<Authenticate>, BackendError> {
    let credentials = config.login.credentials().await?;
    match (credentials.user(), credentials.password_text()?) {
        (None, None) => Ok(None),
        (Some(name), Some(password)) => Ok(Some(Authenticate { name: name.to_owned(), password: password.to_owned() })),
        _ => Err(BackendError::fatal(
            "a login needs user and password: write `user:password@` before the hosts, or `user@` and `password_file=`",
        )),
    }
}
