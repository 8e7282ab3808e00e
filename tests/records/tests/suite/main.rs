//! Kubernetes, S3, MySQL and etcd, each on its real server. The name of each module begins with its feature.

#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(feature = "kubernetes")]
mod kubernetes_client_go;
#[cfg(feature = "kubernetes")]
mod kubernetes_connecting;
#[cfg(feature = "kubernetes")]
mod kubernetes_leases;
#[cfg(feature = "kubernetes")]
mod kubernetes_replies;
#[cfg(feature = "kubernetes")]
mod kubernetes_rights;
#[cfg(feature = "kubernetes")]
mod kubernetes_webhooks;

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
