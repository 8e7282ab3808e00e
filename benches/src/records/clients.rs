//! The child processes: tasklock on each store, and etcd's own lock. `benches/record-peers` has the other peers.
//!
//! | line of input | effect | answer |
//! |---|---|---|
//! | `KEY MILLISECONDS` | acquires the lock, holds it for this time, and releases it | an empty line |
//! | `requests` | | the number of requests so far |

use std::{
    cell::Cell,
    io::{Read as _, Write as _, stdin},
    net::TcpStream,
    thread,
    time::Duration,
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tasklock::{
    Locker,
    etcd::EtcdConfig,
    kubernetes::KubernetesConfig,
    mysql::MySqlConfig,
    record::{RecordLock, RecordOptions, RecordStore},
    s3::S3Config,
};
use tokio::{runtime::Runtime, time::sleep};

use super::counting::Counting;
use crate::subject::Failure;

/// The arguments are `tasklock` or `etcd`, and an address.
pub(crate) fn child(runtime: &Runtime, arguments: &[String]) -> Result<(), Failure> {
    let [library, url] = arguments else { return Err("the child needs a library and an address".into()) };
    match url.split_once("://") {
        Some(("etcd", host)) if library == "etcd" => lock_of_etcd(host),
        Some(("etcd", _)) => ours(runtime, &runtime.block_on(EtcdConfig::from_url(url)?.connect())?),
        Some(("kubernetes", _)) => ours(runtime, &runtime.block_on(KubernetesConfig::from_url(url)?.connect())?),
        Some(("mysql", _)) => ours(runtime, &runtime.block_on(MySqlConfig::from_url(url)?.connect())?),
        Some(("s3", _)) => ours(runtime, &runtime.block_on(S3Config::from_url(url)?.connect())?),
        _ => Err("no such store".into()),
    }
}

fn ours<S: RecordStore + Clone>(runtime: &Runtime, connected: &RecordLock<S>) -> Result<(), Failure> {
    let _inside = runtime.enter();
    let backend = RecordLock::new(Counting::new(connected.store().clone()), RecordOptions::new());
    let lock = Locker::new(backend.clone())?;
    let turn = |key: &str, hold| {
        runtime.block_on(async {
            let guard = lock.acquire(key).await?;
            sleep(hold).await;
            guard.release().await?;
            Ok(())
        })
    };
    serve(turn, || backend.store().calls())
}

/// The lock service of the server, which has the algorithm of `etcdctl lock`. All locks of a process share one lease.
fn lock_of_etcd(host: &str) -> Result<(), Failure> {
    let requests = Cell::new(0);
    let post = |path: &str, body: Value| -> Result<Value, Failure> {
        requests.set(requests.get() + 1);
        let (mut server, body, mut reply) = (TcpStream::connect(host)?, body.to_string(), String::new());
        server.write_all(
            format!("POST /v3/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes(),
        )?;
        server.read_to_string(&mut reply)?;
        match reply.split_once("\r\n\r\n") {
            Some((head, body)) if head.starts_with("HTTP/1.0 200") => Ok(serde_json::from_str(body)?),
            _ => Err(format!("etcd has refused {path}: {reply}").into()),
        }
    };
    let lease = post("lease/grant", json!({ "TTL": 3600 }))?["ID"].take();
    let turn = |key: &str, hold| {
        let granted = post("lock/lock", json!({ "name": BASE64_STANDARD.encode(key), "lease": lease }))?;
        thread::sleep(hold);
        post("lock/unlock", json!({ "key": granted["key"] })).map(drop)
    };
    serve(turn, || requests.get())
}

fn serve(turn: impl Fn(&str, Duration) -> Result<(), Failure>, requests: impl Fn() -> u64) -> Result<(), Failure> {
    for line in stdin().lines() {
        match line?.split_once(' ') {
            Some((key, hold)) => {
                turn(key, Duration::from_millis(hold.parse()?))?;
                println!();
            }
            None => println!("{}", requests()),
        }
    }
    Ok(())
}
