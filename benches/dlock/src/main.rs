//! A program for the DynamoDB benchmark that uses the crate `dlock`. Its arguments are `ENDPOINT TABLE`. It reads the name of a
//! load and its length in ms from its input, and prints the figures of that load.

#[path = "../../src/dynamodb/load.rs"]
mod load;

use std::{array, env, error::Error, io::stdin, time::Duration};

use aws_sdk_dynamodb::{
    Client, Config,
    config::{BehaviorVersion, Credentials, Region},
};
use dlock::{DLock, DynamodbProvider};

use crate::load::Turn;

/// Without this pause, a waiter sends writes as fast as it can.
const RETRY: Duration = Duration::from_millis(100);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [endpoint, table] = &arguments[..] else { return Err("ENDPOINT TABLE".into()) };
    let order = stdin().lines().next().ok_or("no input")??;
    let (name, span) = order.split_once(' ').ok_or("LOAD MILLISECONDS")?;
    let client = |number: usize| {
        let config = Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(Region::new("us-east-1"))
            .credentials_provider(Credentials::new("bench", "bench", None, None, "bench"))
            .endpoint_url(endpoint);
        let provider = DynamodbProvider::builder().client(Client::from_conf(config.build())).table_name(table.clone());
        let lock = DLock::builder().name("job".to_owned()).owner(number.to_string()).duration(Duration::from_secs(30));
        let lock = lock.retry(RETRY).provider(provider.build()).build();
        async move |turn: &Turn| Ok(lock.with(async |_| turn.hold().await).await.map_err(|error| error.to_string())?)
    };
    let figures = load::run(name, Duration::from_millis(span.parse()?), array::from_fn(client)).await?;
    println!("{}", figures.iter().map(f64::to_string).collect::<Vec<_>>().join(" "));
    Ok(())
}
