//! [`Link`]: one connection to one member, with its login.

use std::{
    future::Future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use http::HeaderValue;
use tasklock_core::{__private::reply_within, backend::BackendError};
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    grpc::Call,
    socket::{self, Endpoint},
};
use crate::{
    config::{EtcdConfig, Member},
    error::{Failure, Kind},
    protocol::{
        self,
        messages::{Authenticate, Method},
    },
};

/// How long a retired connection stays open for the replies in flight.
const DRAIN_TIME: Duration = Duration::from_millis(500);
/// How long etcd usually takes to check a password, plus a margin.
const EXPECTED_LOGIN_TIME: Duration = Duration::from_millis(250);
/// The HTTP/2 flow-control windows in bytes: per stream, and per connection.
const WINDOW_SIZES: (u32, u32) = (1 << 20, 4 << 20);

pub(crate) struct Link {
    config: Arc<EtcdConfig>,
    pub(crate) endpoint: Endpoint,
    /// The sender of the first reply.
    identity: OnceLock<Identity>,
    /// Scheme and host of each request.
    server: String,
    sender: SendRequest<Bytes>,
    token: Option<HeaderValue>,
    watches: Arc<Semaphore>,
    retired: CancellationToken,
}

/// The IDs of a member and of its cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    pub(super) cluster: u64,
    pub(super) member: u64,
}

impl Link {
    /// Connects, tests the member, and logs in.
    ///
    /// A login is expensive for the cluster. So the concurrent attempts of one search log in only after their test, and
    /// take turns: the first successful login ends the search.
    pub(crate) async fn open(config: Arc<EtcdConfig>, endpoint: Endpoint, turns: &Mutex<()>) -> Result<Self, Failure> {
        let member = &config.members[endpoint.index];
        let login = credentials(&config).await.map_err(|error| {
            Failure::new(if error.is_retryable() { Kind::Refused } else { Kind::Invalid }, &config.shown, error)
        })?;
        let opening = async {
            let start = Instant::now();
            let mut link = Self::connect(config.clone(), endpoint).await?;
            match (link.test().await, login) {
                (Err(failure), login) if failure.kind != Kind::LoggedOut || login.is_none() => return Err(failure),
                (_, Some(login)) => {
                    let _turn = timeout(2 * start.elapsed() + EXPECTED_LOGIN_TIME, turns.lock()).await;
                    link.log_in(&login).await?;
                }
                (_, None) => {}
            }
            // Watches must leave streams for renewals. The server has named its limit by now.
            link.watches.add_permits((link.sender.current_max_send_streams() / 2).min(Semaphore::MAX_PERMITS));
            Ok(link)
        };
        with_timeout(&config, member, opening).await.map_err(|failure| match failure.kind {
            // With TLS 1.3, a server refuses the client's certificate only after the handshake.
            Kind::Closed | Kind::ConnectionLost if config.tls.is_some() => {
                failure.advise("check the port, and whether the server accepts this client's `cert=` and `key=`")
            }
            Kind::Closed | Kind::ConnectionLost => {
                failure.advise("check the port, and whether the server requires `etcds://`")
            }
            Kind::LoggedOut if !config.login.has_password() => failure.into_kind(Kind::Invalid),
            _ => failure,
        })
    }

    /// Connects without a login.
    pub(super) async fn connect(config: Arc<EtcdConfig>, endpoint: Endpoint) -> Result<Self, Failure> {
        let member = &config.members[endpoint.index];
        let socket = socket::open(&config, endpoint, "h2").await;
        let socket = socket.map_err(|error| Failure::of_connecting(&member.shown, &error))?;
        let mut builder = Builder::new();
        builder.enable_push(false).initial_window_size(WINDOW_SIZES.0).initial_connection_window_size(WINDOW_SIZES.1);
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
                () = async { ending.cancelled().await; sleep(DRAIN_TIME).await } => {}
            }
        });
        let server = format!("{}://{}", if config.tls.is_some() { "https" } else { "http" }, member.authority);
        let identity = OnceLock::new();
        let watches = Arc::new(Semaphore::new(0));
        Ok(Link { config, endpoint, identity, server, sender, token: None, watches, retired })
    }

    async fn log_in(&mut self, login: &Authenticate) -> Result<(), Failure> {
        let reply = match self.call(login).await {
            // Continue without a login, as `etcdctl` does. Clients can then be given their passwords before the cluster
            // enables authentication.
            Err(failure) if failure.kind == Kind::AuthDisabled => return Ok(()),
            reply => reply?,
        };
        let invalid =
            |_| Failure::new(Kind::Invalid, &self.member().shown, "the server's token is not a valid header value");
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

    /// Sends a request with one reply, once and without a time limit. Each reply must come from the client's cluster,
    /// because a proxy may lead each request to another member.
    pub(crate) async fn call<M: Method>(&self, message: &M) -> Result<M::Reply, Failure> {
        let reply = self.start(message).await?.single_reply().await?;
        // Imitations of etcd, such as kine, send no ID.
        let Some(sender) = M::sender(&reply).filter(|sender| sender.cluster_id != 0) else { return Ok(reply) };
        self.identity.get_or_init(|| Identity { cluster: sender.cluster_id, member: sender.member_id });
        match self.config.cluster.get() {
            Some(own) if *own != sender.cluster_id => {
                Err(Failure::wrong_cluster(&self.member().shown, sender.cluster_id, *own))
            }
            _ => Ok(reply),
        }
    }

    pub(super) fn identity(&self) -> Option<Identity> {
        self.identity.get().copied()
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
        &self.config.members[self.endpoint.index]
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
pub(crate) async fn with_timeout<T>(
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
            "a login needs a user and a password: write `user:password@` before the hosts, or `user@` and `password_file=`",
        )),
    }
}
