//! Crates with locks in Redis, each used as its documentation shows.

use std::{
    sync::{Arc, LazyLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use distributed_lock_core::traits::{DistributedLock as _, LockHandle as _, LockProvider as _};
use distributed_lock_redis::RedisLockProvider;
use rslock::LockManager;
use tasklock::{
    Fairness, Locker, ReleaseMode,
    backend::{BoxFuture, LeaseId},
    redis::{
        self, AsyncConnectionConfig, Client, IntoConnectionInfo as _, Script, aio::MultiplexedConnection,
        io::tcp::TcpSettings,
    },
};
use tokio::time::sleep;

use crate::subject::{Failure, KEYS};

/// The keys of the largest load on free locks.
pub(super) const MOST_KEYS: usize = 10 * KEYS;
const TTL: Duration = Duration::from_secs(30);

/// Every subject, in the order of the tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// No lock: a single GET, as a reference.
    RoundTrip,
    Plain,
    /// The least that a lock with a fencing token costs.
    WithToken,
    Rslock,
    DistributedLock,
    Redissun,
    /// The lock of `redissun` that has a fencing token.
    RedissunFenced,
    Tasklock,
    /// Every task waits in the queue of the server.
    Strict,
    Background,
}

impl Kind {
    pub(crate) const ALL: [Self; 10] = [
        Self::RoundTrip,
        Self::Plain,
        Self::WithToken,
        Self::Rslock,
        Self::DistributedLock,
        Self::Redissun,
        Self::RedissunFenced,
        Self::Tasklock,
        Self::Strict,
        Self::Background,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::RoundTrip => "one round trip (GET)",
            Self::Plain => "plain commands",
            Self::WithToken => "two scripts with a token",
            Self::Rslock => "rslock",
            Self::DistributedLock => "distributed-lock-redis",
            Self::Redissun => "redissun",
            Self::RedissunFenced => "redissun, fenced",
            Self::Tasklock => "tasklock",
            Self::Strict => "tasklock, strict order",
            Self::Background => "tasklock, synchronized, background release",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Whether the subject is measured on busy locks. `WithToken` and `DistributedLock` cannot wait, and `Background` and
    /// `RedissunFenced` wait as their plain forms do.
    pub(crate) fn waits(self) -> bool {
        !matches!(
            self,
            Self::RoundTrip | Self::WithToken | Self::DistributedLock | Self::RedissunFenced | Self::Background
        )
    }

    /// Whether the subject sends SET as a command. The others run it within a script.
    pub(crate) fn sets(self) -> bool {
        matches!(self, Self::Plain | Self::Rslock | Self::DistributedLock)
    }

    pub(crate) async fn connect(self, url: &str) -> Result<Box<dyn Peer>, Failure> {
        Ok(match self {
            Self::RoundTrip => Box::new(Shared(Arc::new(RoundTrip(connection(url).await?)))),
            Self::Plain => Box::new(Shared(Arc::new(Plain(connection(url).await?)))),
            Self::WithToken => Box::new(Shared(Arc::new(WithToken(connection(url).await?)))),
            Self::Rslock => Box::new(Shared(Arc::new(Rslock(LockManager::from_clients(vec![client(url)?]))))),
            Self::DistributedLock => {
                let provider = RedisLockProvider::new(url).await.map_err(|e| e.to_string())?;
                Box::new(Shared(Arc::new(Distributed(provider))))
            }
            Self::Redissun | Self::RedissunFenced => {
                let client = redissun::Client::builder().url(url).build().await?;
                Box::new(Shared(Arc::new(Redissun { client, kind: self })))
            }
            Self::Tasklock => Box::new(Shared(Arc::new(Guards { locker: tasklock::connect(url).await?, kind: self }))),
            Self::Strict => {
                let locker = tasklock::connector(url).await?.fairness(Fairness::Strict).build()?;
                Box::new(Shared(Arc::new(Guards { locker, kind: self })))
            }
            Self::Background => {
                let locker = tasklock::connector(url).await?.release_mode(ReleaseMode::Background).build()?;
                Box::new(Shared(Arc::new(Bodies(locker))))
            }
        })
    }
}

/// The times of one cycle: the call, the grant, and the start of the release. They are nanoseconds of the wall clock,
/// because processes share that clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    pub(crate) requested: u64,
    pub(crate) held: u64,
    pub(crate) released: u64,
}

/// A lock as a trait object. Compared with a round trip, the dynamic call costs nothing.
pub(crate) trait Peer: Send {
    fn kind(&self) -> Kind;

    fn name(&self) -> &'static str {
        self.kind().name()
    }

    /// Locks the key of this slot, holds it for this time, and unlocks it.
    fn cycle(&self, slot: usize, hold: Duration) -> BoxFuture<'_, Result<Times, Failure>>;

    /// Returns a handle to the same lock for another task.
    fn share(&self) -> Box<dyn Peer>;
}

/// A subject that all tasks of a process share, with its connections.
struct Shared<S>(Arc<S>);

trait Subject: Send + Sync + 'static {
    fn kind(&self) -> Kind;
    fn cycle(&self, key: &str, hold: Duration) -> impl Future<Output = Result<Times, Failure>> + Send;
}

impl<S: Subject> Peer for Shared<S> {
    fn kind(&self) -> Kind {
        self.0.kind()
    }

    fn cycle(&self, slot: usize, hold: Duration) -> BoxFuture<'_, Result<Times, Failure>> {
        static NAMES: LazyLock<Vec<String>> =
            LazyLock::new(|| (0..MOST_KEYS).map(|slot| format!("team:{slot}")).collect());
        Box::pin(self.0.cycle(&NAMES[slot], hold))
    }

    fn share(&self) -> Box<dyn Peer> {
        Box::new(Shared(self.0.clone()))
    }
}

struct RoundTrip(MultiplexedConnection);

impl Subject for RoundTrip {
    fn kind(&self) -> Kind {
        Kind::RoundTrip
    }

    async fn cycle(&self, key: &str, _: Duration) -> Result<Times, Failure> {
        let requested = now();
        let _: Option<String> = redis::cmd("GET").arg(key).query_async(&mut self.0.clone()).await?;
        Ok(Times { requested, held: now(), released: now() })
    }
}

static UNLOCK: LazyLock<Script> = LazyLock::new(|| {
    Script::new("if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end")
});

/// The simplest lock in Redis: `SET NX PX`, and a script for the release.
struct Plain(MultiplexedConnection);

impl Subject for Plain {
    fn kind(&self) -> Kind {
        Kind::Plain
    }

    async fn cycle(&self, key: &str, hold: Duration) -> Result<Times, Failure> {
        let mut connection = self.0.clone();
        let (requested, value, mut pause) = (now(), LeaseId::fresh().to_string(), Duration::from_millis(1));
        loop {
            let mut set = redis::cmd("SET");
            set.arg(key).arg(&value).arg("NX").arg("PX").arg(TTL.as_millis() as u64);
            if set.query_async::<Option<String>>(&mut connection).await?.is_some() {
                break;
            }
            let random = (LeaseId::fresh().as_u128() % 1024) as u32;
            sleep(pause / 2 + pause / 2 * random / 1024).await;
            pause = (pause * 2).min(Duration::from_millis(128));
        }
        let held = now();
        held_for(hold).await;
        let released = now();
        UNLOCK.key(key).arg(&value).invoke_async::<i64>(&mut connection).await?;
        Ok(Times { requested, held, released })
    }
}

static LOCK_WITH_TOKEN: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return redis.call('INCR', KEYS[2]) else return 0 end",
    )
});

/// As [`Plain`], but a script acquires the lock, and counts a token.
struct WithToken(MultiplexedConnection);

impl Subject for WithToken {
    fn kind(&self) -> Kind {
        Kind::WithToken
    }

    async fn cycle(&self, key: &str, hold: Duration) -> Result<Times, Failure> {
        let mut connection = self.0.clone();
        let requested = now();
        let value = LeaseId::fresh().to_string();
        let mut acquire = LOCK_WITH_TOKEN.key(key);
        acquire.key("token").arg(&value).arg(TTL.as_millis() as u64);
        if acquire.invoke_async::<u64>(&mut connection).await? == 0 {
            return Err(format!("the lock {key} is not free").into());
        }
        let held = now();
        held_for(hold).await;
        let released = now();
        UNLOCK.key(key).arg(&value).invoke_async::<i64>(&mut connection).await?;
        Ok(Times { requested, held, released })
    }
}

struct Rslock(LockManager);

impl Subject for Rslock {
    fn kind(&self) -> Kind {
        Kind::Rslock
    }

    async fn cycle(&self, key: &str, hold: Duration) -> Result<Times, Failure> {
        let requested = now();
        let guard = self.0.acquire(key, TTL).await?;
        let held = now();
        held_for(hold).await;
        let released = now();
        guard.release().await;
        Ok(Times { requested, held, released })
    }
}

struct Distributed(RedisLockProvider);

impl Subject for Distributed {
    fn kind(&self) -> Kind {
        Kind::DistributedLock
    }

    async fn cycle(&self, key: &str, hold: Duration) -> Result<Times, Failure> {
        let requested = now();
        let lock = self.0.create_lock(key);
        let handle = lock.acquire(None).await.map_err(|e| e.to_string())?;
        let held = now();
        held_for(hold).await;
        let released = now();
        handle.release().await.map_err(|e| e.to_string())?;
        Ok(Times { requested, held, released })
    }
}

struct Redissun {
    client: redissun::Client,
    kind: Kind,
}

impl Subject for Redissun {
    fn kind(&self) -> Kind {
        self.kind
    }

    async fn cycle(&self, key: &str, hold: Duration) -> Result<Times, Failure> {
        let requested = now();
        let guard = match self.kind {
            Kind::RedissunFenced => self.client.fenced_lock(key).lock().await?,
            _ => self.client.lock(key).lock().await?,
        };
        let held = now();
        held_for(hold).await;
        let released = now();
        guard.unlock().await?;
        Ok(Times { requested, held, released })
    }
}

struct Guards {
    locker: Locker,
    kind: Kind,
}

impl Subject for Guards {
    fn kind(&self) -> Kind {
        self.kind
    }

    async fn cycle(&self, key: &str, hold: Duration) -> Result<Times, Failure> {
        let requested = now();
        let guard = self.locker.acquire(key).await?;
        let held = now();
        held_for(hold).await;
        let released = now();
        guard.release().await?;
        Ok(Times { requested, held, released })
    }
}

struct Bodies(Locker);

impl Subject for Bodies {
    fn kind(&self) -> Kind {
        Kind::Background
    }

    async fn cycle(&self, key: &str, hold: Duration) -> Result<Times, Failure> {
        let requested = now();
        let body = async {
            let held = now();
            held_for(hold).await;
            (held, now())
        };
        let (held, released) = self.0.synchronized(key, body).await?;
        Ok(Times { requested, held, released })
    }
}

async fn held_for(hold: Duration) {
    if !hold.is_zero() {
        sleep(hold).await;
    }
}

/// A client with `TCP_NODELAY`. By default, the crate delays small requests.
fn client(url: &str) -> Result<Client, Failure> {
    Ok(Client::open(url.into_connection_info()?.set_tcp_settings(TcpSettings::default().set_nodelay(true)))?)
}

/// A connection with long timeouts for a slow machine. By default, the crate gives up after half a second.
async fn connection(url: &str) -> Result<MultiplexedConnection, Failure> {
    const PATIENCE: Option<Duration> = Some(Duration::from_secs(60));
    let config = AsyncConnectionConfig::new().set_connection_timeout(PATIENCE).set_response_timeout(PATIENCE);
    Ok(client(url)?.get_multiplexed_async_connection_with_config(&config).await?)
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}
