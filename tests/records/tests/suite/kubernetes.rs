//! The common tests on Kubernetes.
