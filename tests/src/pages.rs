//! Each block of Rust on these pages is a test.

#[cfg(feature = "cron")]
#[doc = include_str!("../../docs/schedules.md")]
mod schedules {}

#[cfg(feature = "redis")]
#[doc = include_str!("../../docs/redis.md")]
mod redis {}

#[cfg(feature = "redis")]
#[doc = include_str!("../../docs/redis-quorum.md")]
mod redis_quorum {}

#[cfg(feature = "redis")]
#[doc = include_str!("../../docs/redis-topologies.md")]
mod redis_topologies {}

#[cfg(feature = "record")]
#[doc = include_str!("../../docs/records.md")]
mod records {}

#[cfg(feature = "postgres")]
#[doc = include_str!("../../docs/addresses.md")]
mod addresses {}

#[cfg(feature = "postgres")]
#[doc = include_str!("../../docs/postgres.md")]
mod postgres {}

#[cfg(feature = "postgres-pools")]
#[doc = include_str!("../../docs/postgres-pools.md")]
mod postgres_pools {}

#[cfg(feature = "postgres-pools")]
#[doc = include_str!("../../docs/late-writes.md")]
mod late_writes {}

#[cfg(feature = "dynamodb")]
#[doc = include_str!("../../docs/dynamodb.md")]
mod dynamodb {}

#[cfg(feature = "etcd")]
#[doc = include_str!("../../docs/etcd.md")]
mod etcd {}

#[cfg(feature = "kubernetes")]
#[doc = include_str!("../../docs/kubernetes.md")]
mod kubernetes {}

#[cfg(feature = "mysql")]
#[doc = include_str!("../../docs/mysql.md")]
mod mysql {}

#[cfg(feature = "rabbitmq")]
#[doc = include_str!("../../docs/rabbitmq.md")]
mod rabbitmq {}

#[cfg(feature = "s3")]
#[doc = include_str!("../../docs/s3.md")]
mod s3 {}
