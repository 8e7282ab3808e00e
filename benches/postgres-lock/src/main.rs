//! A program for the PostgreSQL benchmark that uses the crate `distributed-lock-postgres`. Its argument is the address of the
//! server. Each line of its input is a number of cycles. The program prints the microseconds of each cycle.

use std::{env, error::Error, io::stdin, time::Instant};

use distributed_lock_core::traits::{DistributedLock as _, LockHandle as _, LockProvider as _};
use distributed_lock_postgres::PostgresLockProvider;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let provider = PostgresLockProvider::new(env::args().nth(1).ok_or("the address of the server is missing")?).await?;
    for line in stdin().lines() {
        let mut micros = Vec::new();
        for cycle in 0..line?.parse::<usize>()? {
            let (key, started) = (format!("job:{}", cycle % 100), Instant::now());
            provider.create_lock(&key).acquire(None).await?.release().await?;
            micros.push(started.elapsed().as_micros().to_string());
        }
        println!("{}", micros.join(" "));
    }
    Ok(())
}
