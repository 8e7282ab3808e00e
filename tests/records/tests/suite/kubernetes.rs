//! The common tests on Kubernetes.

use tasklock_tests_records::{kubernetes::Kubernetes, shared_tests};

shared_tests!(Kubernetes);
