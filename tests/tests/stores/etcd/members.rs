//! Which hosts a client uses: those of one cluster, at any of their addresses, and without further logins.

use std::{fs, net::TcpListener, time::Duration};

use tasklock::record::RecordStore as _;
use tasklock_tests::{
    Shell, eventually, logged,
    servers::{
        Proxy, Remote as _, built,
        etcd::{Cluster, Etcd},
        free_port,
    },
    soon, status,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{findings, store, write};

fn url(ports: &[u16]) -> String {
    format!("etcd://{}", ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(","))
}

/// The first host has lost its disk, and has started as a cluster of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_starts_anew_grants_no_lock() {
    let (cluster, alone) = (Cluster::start().await, Etcd::with(""));
    let first = Proxy::to(cluster.members[0].port()).await;
    let url = url(&[first.port(), cluster.members[1].port(), cluster.members[2].port()]) + "?ttl=10m";
    let running = tasklock::connect(&url).await.unwrap();
    let _guard = tasklock::connect(&url).await.unwrap().acquire("leader").await.unwrap();
    first.lead_to(alone.port());
    first.cut();

    let (log, _gathering) = logged();
    // On a busy machine, the other members may miss the vote.
    let is_outvoted = async || tasklock::connect(&url).await.is_ok() && log.count("belongs to the cluster") > 0;
    eventually("a new client warns", is_outvoted).await;
    let is_refused = async || {
        running.acquire_if_free("leader").await.is_ok_and(|guard| guard.map(|_| panic!("two leaders")).is_none())
    };
    eventually("the running client finds the holder", is_refused).await;
    let advice = format!("{:?}", running.findings().await);
    assert!(advice.contains("add the member to that cluster again"), "{advice}");
}

#[tokio::test]
async fn a_tie_is_refused_unless_the_address_names_the_cluster() {
    let (first, second) = (Etcd::with(""), Etcd::with(""));
    let both = url(&[first.port(), second.port()]);
    let is_refused = async || {
        let error = tasklock::connect(&both).await.err();
        error.is_some_and(|error| !error.is_retryable() && error.to_string().contains("belong to 2 clusters"))
    };
    eventually("the tie is refused", is_refused).await;

    let (log, _gathering) = logged();
    store(&url(&[first.port(), free_port(), free_port()])).await;
    assert_eq!(log.count("most hosts have not confirmed"), 1, "{log:?}");

    let fields = second.ctl("endpoint status --write-out=fields");
    let id: u64 = fields.lines().find_map(|line| line.strip_prefix(r#""ClusterID" : "#)).unwrap().parse().unwrap();
    let pinned = store(&format!("{both},127.0.0.1:{}?cluster_id={id:x}", free_port())).await;
    write(&pinned, "job", None).await;
    assert_eq!((first.revision(), second.revision()), (1, 2));
    let found = findings(&pinned).await;
    assert!(found.contains(&format!("uses the cluster {id:x}")) && found.contains("cannot connect"), "{found}");
}

/// The command has a file of hosts of its own. The first address accepts connections, and never answers.
#[tokio::test]
async fn each_address_of_a_host_is_tried() {
    let server = Etcd::with("");
    let _silent = TcpListener::bind(("127.0.0.2", server.port())).unwrap();
    let shell = Shell::new(format!("etcd://members:{}", server.port()));
    // The system sorts 127.0.0.1 first, so the server is behind a relay, too.
    let relay = tokio::net::TcpListener::bind(("127.0.0.3", server.port())).await.unwrap();
    let serve = async {
        loop {
            let (mut client, port) = (relay.accept().await.unwrap().0, server.port());
            let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    };
    fs::write(shell.folder.file("hosts"), "127.0.0.2 members\n127.0.0.3 members\n").unwrap();
    let mut command = shell.program("unshare");
    let script = r#"mount --bind hosts /etc/hosts && RESOLV_MULTI=on exec "$0" run job --try -- true"#;
    command.args(["--map-root-user", "--mount", "sh", "-c", script]).arg(built("tasklock"));
    let output =
        tokio::select! { output = soon("the command ends", command.output()) => output.unwrap(), () = serve => return };
    assert_eq!(status(&output), 0, "{output:?}");
}

#[tokio::test]
async fn a_slow_cluster_gets_no_further_logins() {
    let server = Etcd::with("");
    server.demand_login("readwrite");
    let slow = Proxy::delaying(server.port(), Duration::from_millis(800)).await;
    let store = store(&url(&[slow.port(); 3]).replace("//", "//shop:secret@")).await;
    let before = logins(&server).await;
    for _ in 0..4 {
        store.read("job").await.unwrap();
    }
    // On a busy machine, a rival can be faster once.
    assert!(before > 0 && logins(&server).await <= before + 1);
}

async fn logins(server: &Etcd) -> u32 {
    let (mut socket, mut page) = (TcpStream::connect(("127.0.0.1", server.port())).await.unwrap(), String::new());
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
    socket.read_to_string(&mut page).await.unwrap();
    let line = page.lines().find(|line| line.starts_with(r#"grpc_server_started_total{grpc_method="Authenticate""#));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}
