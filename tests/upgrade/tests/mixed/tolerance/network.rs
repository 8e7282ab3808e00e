//! The columns of the table: what the network does to one client.

use std::{future::ready, time::Duration};

use tasklock_tests::servers::{Fate, Proxy, Side};
use tokio::sync::watch;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The next request reaches the server after this time.
    OneSlow(Duration),
    /// Each request reaches the server after this time. So does each step of a login.
    AllSlow(Duration),
    /// The open connections end at their next use.
    Closed,
    /// The open connections forward nothing.
    Silent,
}

/// The path to one server. It is healthy until [`fail`](Link::fail).
pub(super) struct Link {
    proxy: Proxy,
    fault: Fault,
    is_faulty: watch::Sender<bool>,
}

impl Link {
    pub(super) async fn to(server: u16, fault: Fault) -> Self {
        let is_faulty = watch::Sender::new(false);
        let switch = is_faulty.clone();
        let fate = move |_: &[u8]| {
            ready(match fault {
                Fault::OneSlow(delay) if switch.send_replace(false) => Fate::Delay(delay),
                Fault::AllSlow(delay) if *switch.borrow() => Fate::Delay(delay),
                _ => Fate::Pass,
            })
        };
        let proxy = match fault {
            Fault::Closed => Proxy::forgetting(server, is_faulty.subscribe()).await,
            _ => Proxy::deciding(server, Side::Client, fate).await,
        };
        Link { proxy, fault, is_faulty }
    }

    pub(super) fn port(&self) -> u16 {
        self.proxy.port()
    }

    pub(super) fn fail(&self) {
        match self.fault {
            Fault::Silent => self.proxy.freeze(),
            _ => _ = self.is_faulty.send_replace(true),
        }
    }
}
