//! The common tests on etcd.
