//! Kubernetes, S3, MySQL and etcd, each on its real server. The name of each module begins with its feature.

#[cfg(feature = "kubernetes")]
mod kubernetes;

#[cfg(feature = "s3")]
mod s3;

#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "mysql")]
mod mysql_faults;
#[cfg(feature = "mysql")]
mod mysql_logins;

#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "etcd")]
mod etcd_cluster;
#[cfg(feature = "etcd")]
mod etcd_security;
