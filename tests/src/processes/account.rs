//! The worker's client of the [`Store`](super::Store), which stands for a database.

use tasklock::{FencingToken, Locker};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufStream},
    net::TcpStream,
    sync::watch,
};

use super::program::Failure;

/// Adds one to both counters in a loop, under the lock, until `ending` is set.
///
/// It never checks that it still holds the lock. A process that is paused right after such a check behaves like this.
pub(super) async fn add(
    lock: Locker,
    key: String,
    mut account: Account,
    mut ending: watch::Receiver<bool>,
) -> Result<(), Failure> {
    while !*ending.borrow() {
        let guard = tokio::select! {
            guard = lock.acquire(key.as_str()) => guard,
            _ = ending.changed() => break,
        };
        let guard = match guard {
            // The store of the locks is unavailable at the moment.
            Err(error) if error.is_retryable() => continue,
            guard => guard?,
        };
        let (fenced, open) = account.read(guard.fencing_token()).await?;
        account.write(guard.fencing_token(), fenced + 1, open + 1).await?;
        match guard.release().await {
            // The store may not confirm a release in time. tasklock repeats it in the background.
            Err(error) if error.is_retryable() => {}
            released => drop(released?),
        }
    }
    Ok(())
}

/// A connection to the test's database.
pub(super) struct Account(BufStream<TcpStream>);

impl Account {
    pub(super) async fn open(address: &str) -> Result<Self, Failure> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut account = Account(BufStream::new(stream));
        account.send(format!("{}\n", std::process::id())).await?;
        Ok(account)
    }

    pub(super) async fn read(&mut self, token: FencingToken) -> Result<(u64, u64), Failure> {
        let answer = self.ask(format!("read {token}\n")).await?;
        let (fenced, open) = answer.split_once(' ').ok_or("two numbers")?;
        Ok((fenced.parse()?, open.parse()?))
    }

    /// Sends new values for both counters. The database may reject the write, which is not an error here.
    pub(super) async fn write(&mut self, token: FencingToken, fenced: u64, open: u64) -> Result<(), Failure> {
        self.ask(format!("write {token} {fenced} {open}\n")).await.map(drop)
    }

    async fn ask(&mut self, request: String) -> Result<String, Failure> {
        self.send(request).await?;
        let mut answer = String::new();
        self.0.read_line(&mut answer).await?;
        Ok(answer.trim_end().to_owned())
    }

    async fn send(&mut self, request: String) -> Result<(), Failure> {
        self.0.write_all(request.as_bytes()).await?;
        Ok(self.0.flush().await?)
    }
}
