//! The table of tasklock's own schemes.

/// The kind of store that a scheme names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // the table below says it all
pub enum Store {
    Memory,
    File,
    Socket,
    Redis,
    RedisSocket,
    RedisSentinel,
    RedisCluster,
    RedisQuorum,
    DynamoDb,
    RabbitMq,
    Postgres,
    Kubernetes,
    S3,
    MySql,
    Etcd,
}

/// A scheme of tasklock's own backends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scheme {
    /// The text before the first colon.
    pub name: &'static str,
    /// The kind of store.
    pub store: Store,
    /// Whether the scheme itself demands TLS.
    pub tls: bool,
}

/// Each store, its schemes, and its schemes with TLS.
const TABLE: [(Store, &[&str], &[&str]); 15] = [
    (Store::Memory, &["memory"], &[]),
    (Store::File, &["file"], &[]),
    (Store::Socket, &["socket"], &[]),
    (Store::Redis, &["redis", "valkey"], &["rediss", "valkeys"]),
    (Store::RedisSocket, &["redis+unix", "valkey+unix", "unix"], &[]),
    (Store::RedisSentinel, &["redis-sentinel", "valkey-sentinel"], &["rediss-sentinel", "valkeys-sentinel"]),
    (Store::RedisCluster, &["redis-cluster", "valkey-cluster"], &["rediss-cluster", "valkeys-cluster"]),
    (Store::RedisQuorum, &["redis-quorum", "valkey-quorum"], &["rediss-quorum", "valkeys-quorum"]),
    (Store::DynamoDb, &["dynamodb"], &[]),
    (Store::RabbitMq, &["amqp"], &["amqps"]),
    (Store::Postgres, &["postgres", "postgresql"], &[]),
    (Store::Kubernetes, &["kubernetes"], &[]),
    (Store::S3, &["s3"], &[]),
    (Store::MySql, &["mysql", "mariadb"], &[]),
    (Store::Etcd, &["etcd"], &["etcds"]),
];

impl Scheme {
    /// Returns all schemes.
    pub fn all() -> impl Iterator<Item = Scheme> {
        TABLE.into_iter().flat_map(|(store, plain, encrypted)| {
            let scheme = move |tls| move |name: &&'static str| Scheme { name, store, tls };
            plain.iter().map(scheme(false)).chain(encrypted.iter().map(scheme(true)))
        })
    }

    /// Returns the scheme with this name, in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<Scheme> {
        Self::all().find(|scheme| scheme.name.eq_ignore_ascii_case(name))
    }

    /// Returns the feature of the crate `tasklock` that this scheme needs.
    #[must_use]
    pub fn feature(self) -> Option<&'static str> {
        Some(match self.store {
            Store::Memory => return None,
            Store::File | Store::Socket => "local",
            Store::DynamoDb => "dynamodb",
            Store::RabbitMq => "rabbitmq",
            Store::Postgres => "postgres",
            Store::Kubernetes => "kubernetes",
            Store::S3 => "s3",
            Store::MySql => "mysql",
            Store::Etcd => "etcd",
            _ if self.tls => "redis-tls",
            _ => "redis",
        })
    }

    /// Returns whether programs cannot register this scheme for a backend of their own. Released programs may have registered
    /// the newer schemes, and keep them.
    #[must_use]
    pub fn is_reserved(self) -> bool {
        !matches!(self.store, Store::Kubernetes | Store::S3 | Store::MySql | Store::Etcd)
    }

    /// Returns whether addresses with this scheme begin with `scheme://host`.
    #[must_use]
    pub fn has_host(self) -> bool {
        !matches!(self.store, Store::Memory | Store::File | Store::Socket | Store::RedisSocket)
    }

    pub(super) fn example(self) -> String {
        let rest = match self.store {
            Store::Memory | Store::File | Store::Socket => "",
            Store::RedisSocket => "///run/redis.sock",
            Store::DynamoDb => "//table",
            Store::Kubernetes => "//namespace",
            Store::S3 => "//bucket/prefix",
            Store::RedisQuorum | Store::Etcd => "//a,b,c",
            Store::Postgres | Store::MySql => "//localhost/database",
            _ => "//localhost",
        };
        format!("{}:{rest}", self.name)
    }
}
