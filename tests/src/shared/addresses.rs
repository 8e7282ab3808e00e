//! A host name has two addresses of one server, and the first one drops all packets, as in a failed zone.

use std::{fs, net::SocketAddr, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tasklock::backend::{AsyncLock as _, Expiry};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpSocket, TcpStream},
    select,
    time::{sleep, timeout},
};

use super::network::Route;
use crate::{
    Scene,
    processes::Worker,
    servers::{HOST_NAME, built, free_port, with_parameters},
};

/// The addresses of the name. The system would sort `127.0.0.1` first, but keeps the order of these two.
const ADDRESSES: [&str; 2] = ["127.0.0.2", "127.0.0.3"];
/// Long enough for a store that notices a dead connection after 5 s, and begins with the first address again.
const TTL: Duration = Duration::from_secs(24);

/// One of the addresses: a listener for each server, with the port of that server.
struct Address(Vec<(TcpListener, u16)>);

impl Address {
    fn listen(address: &str, ports: &[u16], servers: &[u16]) -> Self {
        let listen = |port: &u16| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(SocketAddr::new(address.parse().unwrap(), *port)).unwrap();
            socket.listen(16).unwrap()
        };
        Address(ports.iter().map(listen).zip(servers.iter().copied()).collect())
    }

    /// Forwards connections. While this future is not polled, they stay open and forward nothing.
    async fn forward(&self) {
        let serve = async |(listener, server): &(TcpListener, u16)| {
            let mut connections = FuturesUnordered::new();
            loop {
                select! {
                    accepted = listener.accept() => connections.push(relay(accepted.unwrap().0, *server)),
                    Some(()) = connections.next() => {}
                }
            }
        };
        join_all(self.0.iter().map(serve)).await;
    }

    /// Fills the backlogs, so that the kernel drops the packets of further connections.
    async fn fill(&self) -> Vec<TcpStream> {
        let mut filling = Vec::new();
        for (listener, _) in &self.0 {
            let address = listener.local_addr().unwrap();
            while let Ok(stream) = timeout(Duration::from_millis(200), TcpStream::connect(address)).await {
                filling.push(stream.unwrap());
            }
        }
        filling
    }
}

async fn relay(mut client: TcpStream, server: u16) {
    let mut server = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
    _ = (client.set_nodelay(true), server.set_nodelay(true));
    _ = copy_bidirectional(&mut client, &mut server).await;
}

/// Starts a worker in a mount namespace, where `/etc/hosts` has the name.
async fn worker(scene: &Scene<'_>) -> Worker {
    let hosts = ADDRESSES.map(|address| format!("{address} {HOST_NAME}\n")).concat();
    fs::write(scene.folder.file("hosts"), hosts).unwrap();
    let mut command = scene.program("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", r#"mount --bind hosts /etc/hosts && exec "$0""#]);
    command.arg(built("worker")).env("RESOLV_MULTI", "on");
    for proxy in ["ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY"] {
        command.env_remove(proxy).env_remove(proxy.to_lowercase());
    }
    Worker::ready(command).await
}

/// Each address leads to another server. Returns a worker once it has connected.
pub async fn connect_by_name(scene: &Scene<'_>, port: u16, servers: [u16; 2]) -> Worker {
    let first = Address::listen(ADDRESSES[0], &[port], &servers[..1]);
    let second = Address::listen(ADDRESSES[1], &[port], &servers[1..]);
    select! {
        worker = worker(scene) => worker,
        _ = join_all([first.forward(), second.forward()]) => unreachable!("they forward for ever"),
    }
}

/// A holder reconnects and keeps its lock, and a new client connects.
pub async fn an_unresponsive_address_of_a_name_is_skipped(route: Route<'_>) {
    let ports: Vec<_> = route.ports.iter().map(|_| free_port()).collect();
    let first = Address::listen(ADDRESSES[0], &ports, &route.ports);
    let second = Address::listen(ADDRESSES[1], &ports, &route.ports);
    let is_session = Scene::on(route.server).backend().await.capabilities().expiry == Expiry::Process;
    let url = route.server.with_host_name(&route.url_at(ports));
    let scene = Scene::on(route.server).at(with_parameters(&url, &format!("ttl={}s", TTL.as_secs())));

    // The second address accepts nothing yet, so that the holder uses the first one.
    let filling = second.fill().await;
    let mut forwarding_first = Box::pin(first.forward());
    let start_holder = async {
        let mut holder = worker(&scene).await;
        let token = holder.take("job").await;
        (holder, token)
    };
    let (mut holder, token) = select! {
        holder = start_holder => holder,
        () = &mut forwarding_first => unreachable!("it forwards for ever"),
    };
    drop(filling);
    let _filling = first.fill().await;

    let clients = async {
        let mut newcomer = worker(&scene).await;
        newcomer.take("other").await;
        if is_session {
            // The holder notices the dead connection, and then needs a new one.
            assert!(holder.ask("lost job").await.starts_with("lost"));
            holder.take("next").await;
        } else {
            sleep(TTL).await;
            assert_eq!(holder.ask("write job").await, format!("write {token} true"));
            assert_eq!(newcomer.ask("try job").await, format!("busy {}", holder.pid()));
        }
    };
    select! {
        () = clients => {}
        () = second.forward() => unreachable!("it forwards for ever"),
    }
}
