//! The common tests on S3.
