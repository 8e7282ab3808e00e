//! Why a database should check fencing tokens: `cargo run --example fencing`.
//!
//! A process acquires a lock and pauses before it writes, for example while its virtual machine moves. Its lease expires.
//! The next process acquires the lock and writes. Then the first process continues and overwrites the new data, because it
//! does not know that it was paused. Only the database can prevent that: it rejects tokens that are lower than earlier ones.

use std::{
    error::Error,
    sync::{Arc, Mutex, PoisonError, mpsc},
    thread,
    time::Duration,
};

use tasklock::{Fence, FencingToken, LockError, Locker, MemoryLock, errors::StaleToken};
use tokio::runtime::{Builder, Runtime};

const TTL: Duration = Duration::from_millis(300);
const PAUSE: Duration = Duration::from_millis(900);

fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    println!("An account has a balance of 100. One process withdraws 30, another process deposits 50.\n");

    println!("The database accepts every write:");
    let unfenced = play(Database { balance: Mutex::new(100), fence: None })?;
    println!("  The balance is {unfenced} instead of 120: the deposit is lost.\n");

    println!("The database checks fencing tokens:");
    let fenced = play(Database { balance: Mutex::new(100), fence: Some(Fence::new()) })?;
    println!("  The balance is {fenced}: the deposit is safe, and the withdrawal can be repeated.");

    if (unfenced, fenced) == (70, 150) { Ok(()) } else { Err("expected the balances 70 and 150".into()) }
}

struct Database {
    balance: Mutex<i64>,
    /// The highest token so far. In SQL: a column, and a condition in each `UPDATE`.
    fence: Option<Fence>,
}

impl Database {
    fn read(&self) -> i64 {
        *self.balance.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, balance: i64, token: FencingToken) -> Result<(), StaleToken> {
        let mut row = self.balance.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(fence) = &self.fence {
            fence.admit(token)?;
        }
        *row = balance;
        Ok(())
    }
}

/// Runs both processes. Returns the final balance.
fn play(database: Database) -> Result<i64, Box<dyn Error + Send + Sync>> {
    let (database, locks) = (Arc::new(database), MemoryLock::new());
    let (paused, has_paused) = mpsc::channel();
    let withdrawal = thread::spawn({
        let (database, locks) = (database.clone(), locks.clone());
        move || withdraw(&database, locks, &paused)
    });
    has_paused.recv()?;
    deposit(&database, locks)?;
    withdrawal.join().map_err(|_| "the withdrawal panicked")??;
    Ok(database.read())
}

/// Pauses between the check of its lease and the write.
fn withdraw(database: &Database, locks: MemoryLock, paused: &mpsc::Sender<()>) -> Result<(), LockError> {
    runtime().block_on(async {
        let lock = Locker::builder(locks).ttl(TTL).owner_name("withdrawal").build()?;
        let guard = lock.acquire("account=7").await?;
        let (token, balance) = (guard.fencing_token(), database.read());
        println!("  withdrawal: has the lock, token {token}; reads {balance}");
        guard.check()?;
        println!("  withdrawal: has checked its lease; pauses before the write");
        paused.send(()).ok();
        // Blocks the whole runtime, so that the lease is not renewed either.
        thread::sleep(PAUSE);
        let verdict = match database.write(balance - 30, token) {
            Ok(()) => "the database accepts the write".to_owned(),
            Err(stale) => format!("the database rejects the write: {stale}"),
        };
        println!("  withdrawal: continues and writes {}; {verdict}", balance - 30);
        let lease = guard.check().map_or_else(|lost| lost.to_string(), |()| "still held".to_owned());
        println!("  withdrawal: checks its lease again: {lease}");
        Ok(())
    })
}

fn deposit(database: &Database, locks: MemoryLock) -> Result<(), Box<dyn Error + Send + Sync>> {
    runtime().block_on(async {
        let lock = Locker::builder(locks).ttl(TTL).owner_name("deposit").build()?;
        let guard = lock.acquire("account=7").await?;
        let (token, balance) = (guard.fencing_token(), database.read());
        println!("  deposit:    has the lock, token {token}; reads {balance}, writes {}", balance + 50);
        database.write(balance + 50, token)?;
        guard.release().await?;
        Ok(())
    })
}

/// Each thread stands for a process and has a runtime of its own.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().expect("a runtime")
}
