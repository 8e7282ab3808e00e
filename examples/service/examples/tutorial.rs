//! The bank of `docs/tutorial.md`, which shows how to run it: `tutorial NAME PORT`.
//!
//! The four handlers make the same deposit, each with another kind of protection. The page quotes this file, and a test compares them.

use std::{env, error::Error, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use tasklock::{
    FencingToken, LockError,
    redis::{self, AsyncCommands, AsyncConnectionConfig, RedisError, aio::MultiplexedConnection},
    synchronized,
};
use tokio::{net::TcpListener, time::sleep};

/// Time between the read and the write of a deposit. It is long, so that you can interfere by hand.
const WORK: Duration = Duration::from_secs(5);

type Result<T, E = Failure> = std::result::Result<T, E>;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (Some(instance), Some(port)) = (env::args().nth(1), env::args().nth(2)) else {
        return Err("usage: tutorial NAME PORT".into());
    };
    let database = env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL to the address of a Redis server")?;
    let bank = Bank::connect(instance.clone(), &database).await?;
    tasklock::install_default(tasklock::from_env().await?)?;

    let app = Router::new()
        .route("/balance/{account}", get(balance))
        .route("/unlocked/{account}/{amount}", post(unlocked))
        .route("/locked/{account}/{amount}", post(locked))
        .route("/unfenced/{account}/{amount}", post(unfenced))
        .route("/fenced/{account}/{amount}", post(fenced))
        .with_state(bank);
    let listener = TcpListener::bind(format!("127.0.0.1:{port}")).await?;
    println!("{instance} is ready");
    Ok(axum::serve(listener, app).await?)
}

async fn balance(State(bank): State<Bank>, Path(account): Path<String>) -> Result<String> {
    Ok(format!("{account} has {}\n", bank.balance(&account).await?))
}

async fn deposit(bank: &Bank, account: &str, amount: u32) -> Result<String> {
    let balance = bank.read(account).await?;
    sleep(WORK).await; // 5 s, like a slow call to a payment provider
    bank.write(account, balance + u64::from(amount)).await
}

async fn unlocked(State(bank): State<Bank>, Path((account, amount)): Path<(String, u32)>) -> Result<String> {
    deposit(&bank, &account, amount).await
}

#[synchronized("account={account}")]
async fn locked(State(bank): State<Bank>, Path((account, amount)): Path<(String, u32)>) -> Result<String> {
    deposit(&bank, &account, amount).await
}

#[synchronized("account={account}", on_lost = finish)]
async fn unfenced(State(bank): State<Bank>, Path((account, amount)): Path<(String, u32)>) -> Result<String> {
    deposit(&bank, &account, amount).await
}

#[synchronized("account={account}", on_lost = finish, guard = lease)]
async fn fenced(State(bank): State<Bank>, Path((account, amount)): Path<(String, u32)>) -> Result<String> {
    let token = lease.fencing_token();
    bank.raise_fence(&account, token).await?; // from here on, no earlier holder can write
    let balance = bank.read(&account).await?;
    sleep(WORK).await;
    bank.write_fenced(&account, balance + u64::from(amount), token).await
}

/// Stores the token `ARGV[1]`, and the fields that follow it, unless the account has seen a higher token.
const SET_FENCED: &str = r"
    local fence = redis.call('HGET', KEYS[1], 'fence') or 0
    if tonumber(ARGV[1]) < tonumber(fence) then return 0 end
    redis.call('HSET', KEYS[1], 'fence', unpack(ARGV))
    return 1
";

/// The database. Each account is a Redis hash with the fields `balance` and `fence`.
#[derive(Clone)]
struct Bank {
    instance: String,
    connection: MultiplexedConnection,
}

impl Bank {
    async fn connect(instance: String, url: &str) -> Result<Self, RedisError> {
        // The default timeouts are a second or less, which a busy laptop can exceed.
        let patient = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let connection = redis::Client::open(url)?.get_multiplexed_async_connection_with_config(&patient).await?;
        Ok(Bank { instance, connection })
    }

    async fn balance(&self, account: &str) -> Result<u64> {
        let balance: Option<u64> = self.connection.clone().hget(account, "balance").await?;
        Ok(balance.unwrap_or(0))
    }

    /// Also prints the balance, so that you see when a deposit begins.
    async fn read(&self, account: &str) -> Result<u64> {
        let balance = self.balance(account).await?;
        println!("{} read {balance}", self.instance);
        Ok(balance)
    }

    /// Returns the text of the response.
    async fn write(&self, account: &str, balance: u64) -> Result<String> {
        let () = self.connection.clone().hset(account, "balance", balance).await?;
        Ok(format!("{} wrote {balance}\n", self.instance))
    }

    async fn raise_fence(&self, account: &str, token: FencingToken) -> Result<()> {
        self.set_fenced(account, token, &[]).await
    }

    async fn write_fenced(&self, account: &str, balance: u64, token: FencingToken) -> Result<String> {
        self.set_fenced(account, token, &[("balance", balance)]).await?;
        Ok(format!("{} wrote {balance}\n", self.instance))
    }

    async fn set_fenced(&self, account: &str, token: FencingToken, fields: &[(&str, u64)]) -> Result<()> {
        let mut script = redis::cmd("EVAL");
        script.arg(SET_FENCED).arg(1).arg(account).arg(token.get()).arg(fields);
        let is_accepted: bool = script.query_async(&mut self.connection.clone()).await?;
        if is_accepted { Ok(()) } else { Err(Failure::Stale { instance: self.instance.clone(), token }) }
    }
}

/// The errors of a handler. `#[synchronized]` needs `From<LockError>`.
enum Failure {
    Lock(LockError),
    Database(RedisError),
    Stale { instance: String, token: FencingToken },
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        Failure::Lock(error)
    }
}

impl From<RedisError> for Failure {
    fn from(error: RedisError) -> Self {
        Failure::Database(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self {
            Failure::Lock(error) => error.into_response(),
            Failure::Database(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
            Failure::Stale { instance, token } => {
                (StatusCode::CONFLICT, format!("{instance} was rejected: token {token} is stale\n")).into_response()
            }
        }
    }
}
