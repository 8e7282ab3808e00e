//! A client that is built with each release of tasklock and with the present code. It may use only the API of the oldest
//! release, except under the features `release-N`.
//!
//! The program connects to `TASKLOCK_URL`, prints `ready`, and answers one command per line: see [`commands`]. Any error
//! ends it, unless the line begins with `catch`. With the argument `found-quorum` or `create-table`, it sets up a store instead.

mod commands;
#[cfg(feature = "release-3")]
mod jobs;
mod load;
mod macros;

use std::{env, error::Error};

use tasklock::{QuorumConfig, dynamodb::DynamoLock};
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};

use crate::commands::Peer;

type Failure = Box<dyn Error + Send + Sync>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => return serve().await,
        ["found-quorum", url] => _ = QuorumConfig::from_url(url)?.found().await?,
        ["create-table", table, region, endpoint] => {
            let store = DynamoLock::builder(table).region(region).endpoint(endpoint).open().await?;
            store.create_table([("made", "by a test")]).await?;
        }
        _ => return Err(format!("unknown arguments: {arguments:?}").into()),
    }
    Ok(())
}

async fn serve() -> Result<(), Failure> {
    let lock = tasklock::from_env().await?;
    tasklock::install_default(lock.clone())?;
    let mut peer = Peer::new(lock.clone());
    println!("ready");
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let answer = match line.strip_prefix("catch ") {
            Some(command) => peer.obey(command).await.unwrap_or_else(|error| format!("error: {error}")),
            None => peer.obey(&line).await.map_err(|error| format!("{line}: {error}"))?,
        };
        println!("{answer}");
    }
    drop(peer);
    lock.shutdown().await;
    Ok(())
}
