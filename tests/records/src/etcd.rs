//! A server for the tests of etcd.
