//! A TCP proxy between clients and a server, with the faults of a network.

use std::{
    fmt,
    future::{Future, pending, ready},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, future::OptionFuture};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

/// Forwards connections to a port on this machine. The connections end when the proxy is dropped.
pub struct Proxy {
    port: u16,
    network: watch::Sender<Network>,
    accepted: Arc<AtomicUsize>,
    _serving: JoinSet<()>,
}

#[derive(Clone, Copy)]
struct Network {
    /// The port of the server, or `None` if new connections do not reach it.
    server: Option<u16>,
    /// The number of calls of `freeze`.
    freezes: usize,
    /// The number of calls of `cut`.
    cuts: usize,
}

/// The sender of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// Requests.
    Client,
    /// Replies and notifications.
    Server,
}

/// What happens to a packet.
#[derive(Clone, Copy, Debug)]
pub enum Fate {
    /// The packet arrives.
    Pass,
    /// The packet arrives after this time. No later packet overtakes it.
    Delay(Duration),
    /// The packet is lost, and the connection stays open.
    Lose,
    /// The connection ends instead.
    Close,
}

impl Proxy {
    /// Starts a proxy that forwards all bytes.
    pub async fn to(server: u16) -> Self {
        Self::with(server, |mut client, mut server| async move {
            let _ = copy_bidirectional(&mut client, &mut server).await;
        })
        .await
    }

    /// Starts a load balancer, which leads its connections to these two servers in turn.
    pub async fn balancing(first: u16, second: u16) -> Self {
        let connections = AtomicUsize::new(0);
        let forward = move |mut client, mut server| {
            let goes_to_second = connections.fetch_add(1, Ordering::Relaxed) % 2 == 1;
            async move {
                if goes_to_second {
                    server = TcpStream::connect(("127.0.0.1", second)).await.expect("the second server");
                }
                let _ = copy_bidirectional(&mut client, &mut server).await;
            }
        };
        Self::with(first, forward).await
    }

    /// Starts a proxy that lets `fate` decide about each packet from this side. The next packet waits for the decision.
    pub async fn deciding<F>(server: u16, side: Side, fate: impl Fn(&[u8]) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Fate> + Send,
    {
        let fate = Arc::new(fate);
        Self::with(server, move |client, server| {
            let (from, to) = if side == Side::Client { (client, server) } else { (server, client) };
            let fate = fate.clone();
            async move { pump(from, to, &*fate).await }
        })
        .await
    }

    /// Starts a proxy, and returns it with the number of its clients' packets.
    pub async fn counting(server: u16) -> (Self, Arc<AtomicUsize>) {
        let packets = Arc::new(AtomicUsize::new(0));
        let counted = packets.clone();
        let count = move |_: &[u8]| {
            counted.fetch_add(1, Ordering::Relaxed);
            ready(Fate::Pass)
        };
        (Self::deciding(server, Side::Client, count).await, packets)
    }

    /// Starts a proxy, and returns it with the number of its clients' packets that contain `text`, such as a password.
    pub async fn searching(server: u16, text: &'static str) -> (Self, Arc<AtomicUsize>) {
        let packets = Arc::new(AtomicUsize::new(0));
        let counted = packets.clone();
        let search = move |packet: &[u8]| {
            counted.fetch_add(contains(packet, text.as_bytes()).into(), Ordering::Relaxed);
            ready(Fate::Pass)
        };
        (Self::deciding(server, Side::Client, search).await, packets)
    }

    /// Starts a proxy that delays each reply by this time.
    pub async fn delaying(server: u16, delay: Duration) -> Self {
        Self::deciding(server, Side::Server, move |_| ready(Fate::Delay(delay))).await
    }

    /// Starts a network with the round trip that `round_trip` returns at each moment. A new connection takes one more, for its handshake.
    pub async fn distant(server: u16, round_trip: impl Fn() -> Duration + Clone + Send + Sync + 'static) -> Self {
        Self::with(server, move |client, server| {
            let round_trip = round_trip.clone();
            async move {
                sleep(round_trip()).await;
                pump(client, server, &|_: &[u8]| ready(Fate::Delay(round_trip()))).await;
            }
        })
        .await
    }

    /// Starts a proxy that closes a connection when a packet of its client contains one of these texts.
    pub async fn closing_at(server: u16, texts: &'static [&'static str]) -> Self {
        let is_unwanted = |packet: &[u8]| texts.iter().any(|text| contains(packet, text.as_bytes()));
        Self::deciding(server, Side::Client, move |packet| {
            ready(if is_unwanted(packet) { Fate::Close } else { Fate::Pass })
        })
        .await
    }

    /// Starts a proxy that stops each packet of a client that contains `text`. The receiver gets a value for it, and the packet goes
    /// on when that value is dropped.
    pub async fn stopping_at(server: u16, text: &'static [u8]) -> (Self, mpsc::UnboundedReceiver<oneshot::Sender<()>>) {
        let (report, stopped) = mpsc::unbounded_channel();
        let fate = move |packet: &[u8]| {
            let (stop, dropped) = oneshot::channel();
            if contains(packet, text) {
                drop(report.send(stop));
            }
            dropped.map(|_| Fate::Pass)
        };
        (Self::deciding(server, Side::Client, fate).await, stopped)
    }

    /// Starts a NAT gateway that forgets its connections at each change of `forgotten`. It ends such a connection only when the client
    /// sends something.
    pub async fn forgetting<T: Send + Sync + 'static>(server: u16, forgotten: watch::Receiver<T>) -> Self {
        Self::with(server, move |mut client, mut server| {
            let mut forgotten = forgotten.clone();
            forgotten.mark_unchanged();
            async move {
                tokio::select! {
                    biased;
                    _ = forgotten.changed() => drop(client.read_u8().await),
                    _ = copy_bidirectional(&mut client, &mut server) => {}
                }
            }
        })
        .await
    }

    /// Starts a proxy that ends TLS, with `server.pem` and `server.key` of this folder.
    ///
    /// # Panics
    ///
    /// If the files are invalid.
    #[cfg(any(feature = "s3-fixture", feature = "dynamodb-fixture"))]
    pub async fn with_tls(server: u16, folder: &super::Folder) -> Self {
        use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};

        let chain = vec![CertificateDer::from_pem_file(folder.file("server.pem")).expect("a certificate")];
        let key = PrivateKeyDer::from_pem_file(folder.file("server.key")).expect("a key");
        let config =
            rustls::ServerConfig::builder_with_provider(Arc::new(tasklock::__private::connect::crypto_provider()));
        let config = config.with_safe_default_protocol_versions().expect("versions").with_no_client_auth();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.with_single_cert(chain, key).expect("a pair")));
        Self::with(server, move |client, mut server| {
            let handshake = acceptor.accept(client);
            async move {
                let Ok(mut client) = handshake.await else { return };
                let _ = copy_bidirectional(&mut client, &mut server).await;
            }
        })
        .await
    }

    /// Starts a proxy that calls `forward` with each client and its connection to the server. Use it for the faults of a
    /// protocol.
    ///
    /// # Panics
    ///
    /// If no port is free.
    pub async fn with<F, Fut>(server: u16, forward: F) -> Self
    where
        F: Fn(TcpStream, TcpStream) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let network = watch::Sender::new(Network { server: Some(server), freezes: 0, cuts: 0 });
        let (accepted, mut serving) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
        let (changes, count, forward) = (network.clone(), accepted.clone(), Arc::new(forward));
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let at_first = *changes.borrow();
                count.fetch_add(1, Ordering::SeqCst);
                connections.spawn(pass(client, at_first, changes.subscribe(), forward.clone()));
                while connections.try_join_next().is_some() {}
            }
        });
        Proxy { port, network, accepted, _serving: serving }
    }

    /// The port of the proxy.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The number of connections so far.
    #[must_use]
    pub fn accepted(&self) -> usize {
        self.accepted.load(Ordering::SeqCst)
    }

    /// The present connections stay open and forward nothing, not even their end.
    pub fn freeze(&self) {
        self.network.send_modify(|network| network.freezes += 1);
    }

    /// Ends the present connections.
    pub fn cut(&self) {
        self.network.send_modify(|network| network.cuts += 1);
    }

    /// New connections are accepted, but get no answer.
    pub fn hang(&self) {
        self.network.send_modify(|network| network.server = None);
    }

    /// New connections go to this port.
    pub fn lead_to(&self, server: u16) {
        self.network.send_modify(|network| network.server = Some(server));
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proxy({})", self.port)
    }
}

fn contains(packet: &[u8], text: &[u8]) -> bool {
    packet.windows(text.len()).any(|part| part == text)
}

/// Forwards the packets of `from` by their fate, and those of `to` unchanged.
async fn pump<F>(mut from: TcpStream, mut to: TcpStream, fate: &(impl Fn(&[u8]) -> F + Sync))
where
    F: Future<Output = Fate> + Send,
{
    let (mut packets, mut to_sender) = from.split();
    let (mut others, mut to_receiver) = to.split();
    let (queue, mut queued) = mpsc::unbounded_channel();
    let receive = async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = packets.read(&mut buffer).await {
            let due = match fate(&buffer[..length]).await {
                Fate::Pass => None,
                Fate::Delay(delay) => Some(Instant::now() + delay),
                Fate::Lose => continue,
                Fate::Close => break,
            };
            drop(queue.send((due, buffer[..length].to_vec())));
        }
    };
    let deliver = async {
        while let Some((due, packet)) = queued.recv().await {
            OptionFuture::from(due.map(sleep_until)).await;
            drop(to_receiver.write_all(&packet).await);
        }
    };
    tokio::select! {
        _ = copy(&mut others, &mut to_sender) => {}
        _ = async { tokio::join!(receive, deliver) } => {}
    }
}

async fn pass<F, Fut>(client: TcpStream, at_first: Network, mut network: watch::Receiver<Network>, forward: Arc<F>)
where
    F: Fn(TcpStream, TcpStream) -> Fut,
    Fut: Future<Output = ()>,
{
    // A future that is no longer polled keeps its sockets open.
    let mut forwarding = Box::pin(async move {
        let Some(port) = at_first.server else { return pending().await };
        let Ok(server) = TcpStream::connect(("127.0.0.1", port)).await else { return };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        forward(client, server).await;
    });
    tokio::select! {
        biased;
        _ = network.wait_for(|now| now.freezes > at_first.freezes || now.cuts > at_first.cuts) => {}
        () = &mut forwarding => return,
    }
    let _ = network.wait_for(|now| now.cuts > at_first.cuts).await;
}
