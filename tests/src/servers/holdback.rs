//! [`Holdback`]: a network that makes one request late. It knows no protocol, so it also works with TLS.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::Proxy;

/// A request or a reply is complete after this silence.
const SILENCE: Duration = Duration::from_millis(15);
/// Some packets have no reply, such as an acknowledgement of HTTP/2. If a reply takes longer, its request is only later still.
const REPLY_TIME: Duration = Duration::from_millis(500);

/// Forwards connections to a server, and can hold back one request. It then closes only the client's side, so that the client repeats
/// its call or goes on. [`flush`](Holdback::flush) delivers the request on its original connection.
#[derive(Debug)]
pub struct Holdback {
    proxy: Proxy,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of packets that clients have sent.
    packets: usize,
    /// The number of the packet with which the late request begins.
    late: Option<usize>,
    has_held: bool,
    /// The connection to the server, and the request until it is flushed.
    held: Option<(TcpStream, Vec<u8>)>,
}

impl Holdback {
    /// Starts a proxy that forwards all bytes.
    pub async fn to(server: u16) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let proxy = Proxy::with(server, move |client, server| forward(client, server, shared.clone())).await;
        Holdback { proxy, state }
    }

    /// The port of the proxy.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.proxy.port()
    }

    /// The number of packets that clients have sent. Most requests are one packet.
    #[must_use]
    pub fn packets(&self) -> usize {
        lock(&self.state).packets
    }

    /// Lets this number of packets pass, and holds back the next one, with the rest of its request.
    pub fn hold_after(&self, packets: usize) {
        let mut state = lock(&self.state);
        state.late = Some(state.packets + packets);
    }

    /// Whether a request was held back.
    #[must_use]
    pub fn has_held(&self) -> bool {
        lock(&self.state).has_held
    }

    /// Delivers the request that is held back, if there is one, and waits for the server's reply. No further request is held back.
    pub async fn flush(&self) {
        let held = {
            let mut state = lock(&self.state);
            state.late = None;
            state.held.take()
        };
        let Some((mut server, request)) = held else { return };
        // Notifications may have arrived meanwhile, and are no reply.
        read_until_silence(&mut server, Duration::ZERO).await;
        if server.write_all(&request).await.is_ok() {
            read_until_silence(&mut server, REPLY_TIME).await;
        }
        // Some servers cancel a request if its connection ends.
        lock(&self.state).held = Some((server, Vec::new()));
    }
}

async fn forward(mut client: TcpStream, mut server: TcpStream, state: Arc<Mutex<State>>) {
    let mut request = vec![0; 1 << 16];
    let mut reply = vec![0; 1 << 16];
    loop {
        let written = tokio::select! {
            read = client.read(&mut request) => {
                let Ok(length @ 1..) = read else { return };
                if lock(&state).is_next_packet_late() {
                    request.truncate(length);
                    break;
                }
                server.write_all(&request[..length]).await
            }
            read = server.read(&mut reply) => {
                let Ok(length @ 1..) = read else { return };
                client.write_all(&reply[..length]).await
            }
        };
        if written.is_err() {
            return;
        }
    }
    request.extend(read_until_silence(&mut client, SILENCE).await);
    lock(&state).held = Some((server, request));
}

impl State {
    /// Counts a packet.
    fn is_next_packet_late(&mut self) -> bool {
        let is_late = self.late == Some(self.packets);
        self.packets += 1;
        self.has_held |= is_late;
        is_late
    }
}

/// Waits for the first bytes for at most `limit`.
async fn read_until_silence(stream: &mut TcpStream, mut limit: Duration) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Ok(Ok(1..)) = timeout(limit, stream.read_buf(&mut bytes)).await {
        limit = SILENCE;
    }
    bytes
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
