//! A service starts while its store refuses connections.

use std::time::Duration;

use tasklock::{LockError, Locker, Ticket};
use tokio::{
    io::copy_bidirectional,
    net::{TcpSocket, TcpStream},
    time::sleep,
};

use super::LONG_TTL;
use crate::{
    Scene,
    servers::{Remote, Server, with_parameters},
    soon,
};

/// Ports that refuse connections until they [open](Gates::open), and then lead to their servers.
#[derive(Debug, Default)]
pub struct Gates(Vec<(TcpSocket, u16)>);

impl Gates {
    /// Returns the address with a gate before each server, and with `start_offline=true`.
    pub fn before(url: &str) -> (Self, String) {
        const HOST: &str = "127.0.0.1:";
        let mut gates = Gates::default();
        let mut parts: Vec<_> = url.split(HOST).map(str::to_owned).collect();
        for part in &mut parts[1..] {
            let end = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
            let gate = gates.add(part[..end].parse().unwrap());
            part.replace_range(..end, &gate.to_string());
        }
        (gates, with_parameters(&parts.join(HOST), "start_offline=true"))
    }

    fn add(&mut self, server: u16) -> u16 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port();
        self.0.push((socket, server));
        port
    }

    /// Forwards connections until the runtime ends.
    pub fn open(self) {
        for (socket, server) in self.0 {
            let listener = socket.listen(128).unwrap();
            tokio::spawn(async move {
                while let Ok((mut client, _)) = listener.accept().await {
                    let mut server = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
                    tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
                }
            });
        }
    }
}

/// Locks fail as in an outage, and later work without a restart. The locker has the same features all the time.
pub async fn a_service_starts_while_its_store_is_down(server: &impl Remote) {
    let mut gates = Gates::default();
    let url = with_parameters(&server.url_at(gates.add(server.port())), server.parameters());
    start_behind(server, (gates, with_parameters(&url, "start_offline=true"))).await;
}

/// The same for any address of this store.
pub async fn start_behind(server: &dyn Server, (gates, url): (Gates, String)) {
    let scene = Scene::on(server);
    let mut online = scene.worker(LONG_TTL).await;
    let features = online.ask("features").await;
    let token = online.take("job").await;

    let mut service = scene.at(url).worker(LONG_TTL).await;
    let outage = service.ask("try job").await;
    assert!(outage.starts_with("failed true"), "{outage}");
    assert_eq!(service.ask("features").await, features);

    gates.open();
    let recovery = async {
        while service.ask("inspect job").await.starts_with("failed true") {
            sleep(Duration::from_millis(20)).await;
        }
    };
    soon("the service connects", recovery).await;
    assert_eq!(service.ask("features").await, features);
    assert!(service.ask("try job").await.starts_with("busy"));
    service.order("take job").await;
    online.finish().await;
    assert!(service.taken().await > token);
    service.finish().await;
}

/// Describes what a locker supports. An outage does not change the text.
pub(crate) fn features(lock: &Locker) -> String {
    let ticket = lock.ticket("none", &Ticket::new(Duration::from_secs(1)).unwrap());
    // An unsupported call fails at its first poll, and the others are dropped.
    macro_rules! supported {
        ($($call:expr),+) => {
            [$(!matches!(futures_util::FutureExt::now_or_never($call), Some(Err(LockError::Unsupported { .. })))),+]
        };
    }
    let (value, pool) = (lock.value("none"), lock.pool("none"));
    let calls = supported!(
        value.get(),
        pool.health(),
        lock.break_lock("none"),
        lock.list("none").next(),
        lock.sweep(),
        ticket.release()
    );
    format!("{:?} {calls:?}", lock.capabilities())
}
