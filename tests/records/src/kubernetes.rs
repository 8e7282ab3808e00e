//! A server for the tests of Kubernetes.
