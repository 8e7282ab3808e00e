//! Connects to tasklock's own backends.

use tasklock_core::{
    __private::connect::{Address, Scheme, Store},
    LockError, Locker, LockerBuilder, MemoryLock,
    backend::{AsyncLock, BoxFuture},
    errors::InvalidUrl,
};

pub(super) type Connecting = BoxFuture<'static, Result<LockerBuilder, LockError>>;

/// Takes the parameters of a store out of an address. The text is the prefix of the locker, if known.
type Prepare = fn(&mut Address, Option<String>) -> Result<Connecting, LockError>;

/// Returns the connection to make. `prefix` is that of the locker, if known.
pub(super) fn own(scheme: Scheme, address: &mut Address, prefix: Option<&str>) -> Result<Connecting, LockError> {
    let Some(prepare) = backend(scheme.store) else {
        let feature = scheme.feature();
        let reason = format!("needs the feature `{feature}`: run `cargo add tasklock --features {feature}`");
        return Err(InvalidUrl::new(address.to_string(), reason).into());
    };
    prepare(address, prefix.map(str::to_owned))
}

/// Returns whether this program has the backend of a store.
#[must_use]
pub fn is_built(store: Store) -> bool {
    backend(store).is_some()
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
        Store::Redis | Store::RedisSocket | Store::RedisSentinel | Store::RedisCluster => redis,
        #[cfg(feature = "redis")]
        Store::RedisQuorum => redis_quorum,
        #[cfg(feature = "dynamodb")]
        Store::DynamoDb => |address, _| Ok(Box::pin(tasklock_dynamo::DynamoBuilder::from_address(address)?.connect())),
        #[cfg(feature = "s3")]
        Store::S3 => |address, _| Ok(builder(tasklock_s3::S3Config::from_address(address)?.connect())),
        #[cfg(feature = "mysql")]
        Store::MySql => |address, _| Ok(builder(tasklock_mysql::MySqlConfig::from_address(address)?.connect())),
        #[cfg(feature = "kubernetes-unversioned")]
        Store::Kubernetes => {
            |address, _| Ok(builder(tasklock_kubernetes::KubernetesConfig::from_address(address)?.connect()))
        }
        #[cfg(feature = "rabbitmq")]
        Store::RabbitMq => |address, _| Ok(builder(tasklock_rabbitmq::RabbitConfig::from_address(address)?.connect())),
        #[cfg(feature = "postgres")]
        Store::Postgres => {
            |address, _| Ok(builder(tasklock_postgres::PostgresConfig::from_address(address)?.connect()))
        }
        #[cfg(feature = "etcd")]
        Store::Etcd => |address, _| Ok(builder(tasklock_etcd::EtcdConfig::from_address(address)?.connect())),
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

/// The parameters depend on the scheme, so the backend lists them.
#[cfg(feature = "redis")]
fn redis(address: &mut Address, prefix: Option<String>) -> Result<Connecting, LockError> {
    let config = tasklock_redis::RedisConfig::from_address(address)?;
    Ok(Box::pin(async {
        let backend = config.connect().await?;
        if let Some(prefix) = prefix {
            backend.check_format(&prefix).await?;
        }
        Ok(Locker::builder(backend))
    }))
}

#[cfg(feature = "redis")]
fn redis_quorum(address: &mut Address, prefix: Option<String>) -> Result<Connecting, LockError> {
    let config = tasklock_redis::QuorumConfig::from_address(address)?;
    Ok(Box::pin(async {
        let backend = config.connect().await?;
        if let Some(prefix) = prefix {
            backend.check_format(&prefix).await?;
        }
        Ok(Locker::builder(backend))
    }))
}
