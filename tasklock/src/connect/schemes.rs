//! Connects to tasklock's own backends.

use tasklock_connect::{Address, Scheme, Store};
use tasklock_core::{
    LockError, Locker, LockerBuilder, MemoryLock,
    backend::{AsyncLock, BoxFuture},
    errors::InvalidUrl,
};

pub(super) type Connecting = BoxFuture<'static, Result<LockerBuilder, LockError>>;

/// The parameters common to all addresses that a backend needs in order to connect.
#[allow(dead_code)] // without the features of servers
pub(super) struct StartOptions {
    /// The prefix of the locker, if known.
    pub(super) prefix: Option<String>,
    pub(super) offline: bool,
}

/// Takes the parameters of a store out of an address.
type Prepare = fn(&mut Address, StartOptions) -> Result<Connecting, LockError>;

/// Takes the parameters of a built-in backend out of the address, and returns the future that connects to it.
pub(super) fn prepare_builtin(
    scheme: Scheme,
    address: &mut Address,
    start: StartOptions,
) -> Result<Connecting, LockError> {
    let Some(prepare) = backend(scheme.store) else {
        let feature = scheme.feature();
        let reason = format!("needs the feature `{feature}`: run `cargo add tasklock --features {feature}`");
        return Err(InvalidUrl::new(address.to_string(), reason).into());
    };
    prepare(address, start)
}

/// Returns whether this program has the backend of a store.
#[must_use]
pub fn is_built(store: Store) -> bool {
    backend(store).is_some()
}

/// Makes the [`Prepare`] of a server from the type of its settings, and from the way to connect with them.
#[allow(unused_macros)] // without the features of servers
macro_rules! server {
    ($config:ty) => {
        server!($config, |config: $config, _| builder(config.connect()))
    };
    ($config:ty, $connect:expr) => {
        |address, StartOptions { prefix, offline }| {
            let config = <$config>::from_address(address)?;
            let connect: fn($config, Option<String>) -> Connecting = $connect;
            if !offline {
                return Ok(connect(config, prefix));
            }
            let expected = config.expected();
            let attempt = Box::new(move || connect(config.clone(), prefix.clone()));
            Ok(Box::pin(tasklock_core::__private::start_offline(expected, attempt)))
        }
    };
}

fn backend(store: Store) -> Option<Prepare> {
    // The unit tests connect nowhere, and would otherwise compile the futures of all backends a second time.
    if cfg!(test) {
        return None;
    }
    Some(match store {
        Store::Memory => |address, _| memory(address),
        #[cfg(feature = "local")]
        Store::File | Store::Socket => |address, _| local(address),
        #[cfg(feature = "redis")]
        Store::Redis | Store::RedisSocket | Store::RedisSentinel | Store::RedisCluster => {
            server!(tasklock_redis::RedisConfig, redis)
        }
        #[cfg(feature = "redis")]
        Store::RedisQuorum => server!(tasklock_redis::QuorumConfig, redis_quorum),
        #[cfg(feature = "dynamodb")]
        Store::DynamoDb => server!(tasklock_dynamo::DynamoBuilder, |config, _| Box::pin(config.connect())),
        #[cfg(feature = "s3")]
        Store::S3 => server!(tasklock_s3::S3Config),
        #[cfg(feature = "mysql")]
        Store::MySql => server!(tasklock_mysql::MySqlConfig),
        #[cfg(feature = "kubernetes-unversioned")]
        Store::Kubernetes => server!(tasklock_kubernetes::KubernetesConfig),
        #[cfg(feature = "rabbitmq")]
        Store::RabbitMq => server!(tasklock_rabbitmq::RabbitConfig),
        #[cfg(feature = "postgres")]
        Store::Postgres => server!(tasklock_postgres::PostgresConfig),
        #[cfg(feature = "etcd")]
        Store::Etcd => server!(tasklock_etcd::EtcdConfig),
        #[allow(unreachable_patterns)] // with all features
        _ => return None,
    })
}

fn builder(backend: impl Future<Output = Result<impl AsyncLock, LockError>> + Send + 'static) -> Connecting {
    Box::pin(async { Ok(Locker::builder(backend.await?)) })
}

fn memory(address: &Address) -> Result<Connecting, LockError> {
    if address.url().has_authority() {
        return Err(address.wrong("write `memory:` or `memory:name`").into());
    }
    let store = match address.url().path() {
        "" => MemoryLock::new(),
        name => MemoryLock::named(name),
    };
    Ok(builder(async { Ok(store) }))
}

#[cfg(feature = "local")]
fn local(address: &mut Address) -> Result<Connecting, LockError> {
    let config = tasklock_local::LocalConfig::from_address(address)?;
    let socket = address.url().scheme() == "socket";
    Ok(Box::pin(async move {
        Ok(if socket {
            Locker::builder(tasklock_local::SocketLock::open(&config).await?)
        } else {
            Locker::builder(tasklock_local::FileLock::open(&config)?)
        })
    }))
}

#[cfg(feature = "redis")]
fn redis(config: tasklock_redis::RedisConfig, prefix: Option<String>) -> Connecting {
    builder(async {
        let backend = config.connect().await?;
        if let Some(prefix) = prefix {
            backend.check_format(&prefix).await?;
        }
        Ok(backend)
    })
}

#[cfg(feature = "redis")]
fn redis_quorum(config: tasklock_redis::QuorumConfig, prefix: Option<String>) -> Connecting {
    builder(async {
        let backend = config.connect().await?;
        if let Some(prefix) = prefix {
            backend.check_format(&prefix).await?;
        }
        Ok(backend)
    })
}
