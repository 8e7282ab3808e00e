//! `cargo xtask upgrade`: the examples of each release build with the present crates, and its clients run beside ours.

mod shadow;

use std::env;

use self::shadow::Shadow;
use crate::{Failure, cargo, programs, releases, test};

const SERVERS: &[&str] = &[
    "etcd",
    "kube-apiserver",
    "mariadb",
    "mariadbd",
    "minio",
    "openssl",
    "postgres",
    "rabbitmq-server",
    "redis-server",
];

/// Further arguments go to `cargo test`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let releases = releases::all()?;
    programs::ensure(SERVERS)?;
    let mut peers = Vec::new();
    for release in &releases {
        let shadow = Shadow::create(release)?;
        println!("release {}: its examples with the present crates", release.name());
        shadow.check_examples()?;
        println!("release {}: a client with its crates", release.name());
        peers.push(shadow.build_peer()?);
    }
    cargo::build_command()?;
    let mut mixed = cargo::command("test");
    test::with_threads(&mut mixed, 3);
    mixed.env("TASKLOCK_RELEASED_PEERS", env::join_paths(peers)?);
    cargo::run(mixed.args(cargo::EVERYTHING).args(["--test", "mixed"]).args(arguments))
}
