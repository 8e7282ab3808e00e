//! Connects to tasklock's own backends.

use tasklock_core::{
    __private::connect::{Address, Scheme, Store},
    LockError, Locker, LockerBuilder, MemoryLock,
    backend::BoxFuture,
    errors::InvalidUrl,
};

pub(super) type Connecting = BoxFuture<'static, Result<LockerBuilder, LockError>>;

/// Returns the connection to make. `prefix` is that of the locker, if known.
#[cfg_attr(not(feature = "redis"), allow(unused_variables))]
pub(super) fn own(scheme: Scheme, address: &mut Address, prefix: Option<&str>) -> Result<Connecting, LockError> {
    match scheme.store {
        Store::Memory => memory(address),
        #[cfg(feature = "local")]
        Store::File | Store::Socket => local(address),
        #[cfg(feature = "redis")]
        Store::Redis | Store::RedisSocket | Store::RedisSentinel | Store::RedisCluster => {
            redis(address, prefix.map(str::to_owned))
        }
        #[cfg(feature = "redis")]
        Store::RedisQuorum => redis_quorum(address, prefix.map(str::to_owned)),
        #[cfg(feature = "dynamodb")]
        Store::DynamoDb => dynamodb(address),
        #[cfg(feature = "s3")]
        Store::S3 => s3(address),
        #[cfg(feature = "mysql")]
        Store::MySql => mysql(address),
        #[cfg(feature = "kubernetes-unversioned")]
        Store::Kubernetes => kubernetes(address),
        #[cfg(feature = "rabbitmq")]
        Store::RabbitMq => rabbitmq(address),
        #[cfg(feature = "postgres")]
        Store::Postgres => postgres(address),
        #[cfg(feature = "etcd")]
        Store::Etcd => etcd(address),
        #[allow(unreachable_patterns)] // with all features
        _ => {
            let feature = scheme.feature().unwrap_or_default();
            let reason = format!("needs the feature `{feature}`: run `cargo add tasklock --features {feature}`");
            Err(InvalidUrl::new(address.to_string(), reason).into())
        }
    }
}

fn memory(address: &Address) -> Result<Connecting, LockError> {
    if address.url().has_authority() {
        return Err(address.wrong("write `memory:` or `memory:name`").into());
    }
    let store = match address.url().path() {
        "" => MemoryLock::new(),
        name => MemoryLock::named(name),
    };
    Ok(Box::pin(async { Ok(Locker::builder(store)) }))
}

#[cfg(feature = "local")]
fn local(address: &mut Address) -> Result<Connecting, LockError> {
    let (scheme, url) = (address.url().scheme(), address.url());
    let wrong = || address.wrong(format!("write `{scheme}:` or an absolute path, `{scheme}:///directory`"));
    if address.is_relative() || url.host_str().is_some() || url.fragment().is_some() {
        return Err(wrong().into());
    }
    let mut config = tasklock_local::LocalConfig::new();
    if !matches!(url.path(), "" | "/") {
        config = config.directory(url.to_file_path().map_err(|()| wrong())?);
    }
    let socket = scheme == "socket";
    config = config.network(match address.take("network").as_deref() {
        None | Some("refuse") => false,
        Some("allow") => true,
        Some(other) => return Err(address.wrong(format!("`network={other}`: write `allow` or `refuse`")).into()),
    });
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

#[cfg(feature = "dynamodb")]
fn dynamodb(address: &mut Address) -> Result<Connecting, LockError> {
    Ok(Box::pin(tasklock_dynamo::DynamoBuilder::from_address(address)?.connect()))
}

#[cfg(feature = "s3")]
fn s3(address: &mut Address) -> Result<Connecting, LockError> {
    let config = tasklock_s3::S3Config::from_address(address)?;
    Ok(Box::pin(async { Ok(Locker::builder(config.connect().await?)) }))
}

#[cfg(feature = "etcd")]
fn etcd(address: &mut Address) -> Result<Connecting, LockError> {
    let config = tasklock_etcd::EtcdConfig::from_address(address)?;
    Ok(Box::pin(async { Ok(Locker::builder(config.connect().await?)) }))
}

#[cfg(feature = "mysql")]
fn mysql(address: &mut Address) -> Result<Connecting, LockError> {
    let config = tasklock_mysql::MySqlConfig::from_address(address)?;
    Ok(Box::pin(async { Ok(Locker::builder(config.connect().await?)) }))
}

#[cfg(feature = "kubernetes-unversioned")]
fn kubernetes(address: &mut Address) -> Result<Connecting, LockError> {
    let config = tasklock_kubernetes::KubernetesConfig::from_address(address)?;
    Ok(Box::pin(async { Ok(Locker::builder(config.connect().await?)) }))
}

#[cfg(feature = "rabbitmq")]
fn rabbitmq(address: &mut Address) -> Result<Connecting, LockError> {
    let config = tasklock_rabbitmq::RabbitConfig::from_address(address)?;
    Ok(Box::pin(async { Ok(Locker::builder(config.connect().await?)) }))
}

#[cfg(feature = "postgres")]
fn postgres(address: &mut Address) -> Result<Connecting, LockError> {
    let config = tasklock_postgres::PostgresConfig::from_address(address)?;
    Ok(Box::pin(async { Ok(Locker::builder(config.connect().await?)) }))
}
