//! SeaweedFS, whose version 4.09 has a race in its conditional writes.

use std::fs;

use serde_json::json;

use super::{KEY, Message, SECRET, send};
use crate::{
    eventually,
    servers::{Folder, Process, accepts, free_port, program},
};

/// A server with the bucket `locks`.
#[derive(Debug)]
pub struct Seaweed {
    _process: Process,
    /// The port of its S3 API.
    pub port: u16,
}

impl Seaweed {
    /// Starts the program `weed`, and waits until it stores objects.
    ///
    /// # Panics
    ///
    /// If the server does not start.
    pub async fn start() -> Self {
        let folder = Folder::for_server();
        let credentials = json!([{ "accessKey": KEY, "secretKey": SECRET }]);
        let users = json!({ "identities": [{ "name": KEY, "credentials": credentials, "actions": ["Admin"] }] });
        fs::write(folder.file("users.json"), users.to_string()).expect("a file");
        let flags = "server -dir=. -ip=127.0.0.1 -master.peers=none -master.telemetry=false -master.volumeSizeLimitMB=16 \
                     -volume.max=32 -filer.localSocket=filer.sock -s3 -s3.config=users.json -s3.localSocket=s3.sock \
                     -s3.port.iceberg=0";
        let port = free_port();
        let mut command = program("weed");
        command.args(flags.split(' ')).arg(format!("-s3.port={port}"));
        for service in ["master", "volume", "filer"] {
            command.arg(format!("-{service}.port={}", free_port()));
        }
        for service in ["master", "volume", "filer", "s3"] {
            command.arg(format!("-{service}.port.grpc={}", free_port()));
        }
        let server = Seaweed { _process: Process::start(folder, command, move || accepts(port)), port };
        for target in ["/locks", "/locks/ready"] {
            let is_stored = async || send(port, Message::request("PUT", target, "")).await.status() == 200;
            eventually("SeaweedFS accepts writes", is_stored).await;
        }
        server
    }
}
