//! A proxy between clients and a broker.

use std::time::Duration;

use crate::servers;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::TcpStream,
    sync::watch,
};

use crate::soon;

/// A heartbeat frame of AMQP.
const HEARTBEAT: [u8; 8] = [8, 0, 0, 0, 0, 0, 0, 0xCE];

/// The class and method IDs of `basic.consume`, as they are in its frame.
const CONSUME: [u8; 4] = [0, 60, 0, 20];

/// Forwards connections to a broker, and can delay, drop or cut them. The connections end when the proxy is dropped.
#[derive(Debug)]
pub struct Proxy {
    url: String,
    way: watch::Sender<Way>,
    network: servers::Proxy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    Open,
    /// The broker receives only heartbeats. All other data is dropped.
    Deaf,
    /// Forwards everything until a client sends `basic.consume`.
    OpenUntilConsume,
    /// The broker receives nothing until the proxy is open again. The proxy keeps the data.
    Held,
}

impl Proxy {
    /// Starts a proxy for the broker at this address.
    ///
    /// # Panics
    ///
    /// If there is no free port.
    pub async fn to(url: &str) -> Self {
        let broker = url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("an address with a port");
        let way = watch::Sender::new(Way::Open);
        let control = way.clone();
        let network = servers::Proxy::with(broker, move |client, broker| pass(client, broker, control.clone())).await;
        Proxy { url: format!("amqp://127.0.0.1:{}", network.port()), way, network }
    }

    /// The address of the proxy.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// From now on, the broker receives only heartbeats. So neither side notices that the rest is lost.
    pub fn deafen(&self) {
        self.way.send_replace(Way::Deaf);
    }

    /// Ends all connections. New ones are accepted, but do not reach the broker.
    pub fn cut(&self) {
        self.network.hang();
        self.network.cut();
    }

    /// Delays all data from the next `basic.consume` of a client on, until [`open`](Proxy::open).
    pub fn hold_from_consume(&self) {
        self.way.send_replace(Way::OpenUntilConsume);
    }

    /// Waits until the proxy delays a `basic.consume`.
    ///
    /// # Panics
    ///
    /// If no client sends one.
    pub async fn held(&self) {
        let mut way = self.way.subscribe();
        soon("a basic.consume", way.wait_for(|way| *way == Way::Held)).await.expect("the proxy");
    }

    /// Sends the delayed data, and forwards everything again.
    pub fn open(&self) {
        self.way.send_replace(Way::Open);
    }

    /// The number of connections so far.
    #[must_use]
    pub fn came(&self) -> usize {
        self.network.accepted()
    }
}

async fn pass(client: TcpStream, broker: TcpStream, control: watch::Sender<Way>) {
    let ((mut from_client, mut to_client), (mut from_broker, mut to_broker)) =
        (client.into_split(), broker.into_split());
    let mut ahead = control.subscribe();
    let is_deaf = || *control.borrow() == Way::Deaf;
    let there = async {
        let (mut buffer, mut beat) = ([0; 8192], tokio::time::interval(Duration::from_millis(200)));
        loop {
            tokio::select! {
                read = from_client.read(&mut buffer) => match read {
                    Ok(0) | Err(_) => break,
                    Ok(_) if is_deaf() => {}
                    Ok(len) => {
                        let consumes = buffer[..len].windows(CONSUME.len()).any(|bytes| bytes == CONSUME);
                        control.send_if_modified(|way| {
                            let holds = consumes && *way == Way::OpenUntilConsume;
                            if holds {
                                *way = Way::Held;
                            }
                            holds
                        });
                        let _ = ahead.wait_for(|way| *way != Way::Held).await;
                        to_broker.write_all(&buffer[..len]).await.unwrap_or_default();
                    }
                },
                _ = beat.tick(), if is_deaf() => to_broker.write_all(&HEARTBEAT).await.unwrap_or_default(),
                () = tokio::time::sleep(Duration::from_millis(100)), if !is_deaf() => {}
            }
        }
    };
    tokio::select! {
        () = there => {}
        _ = copy(&mut from_broker, &mut to_client) => {}
    }
}
