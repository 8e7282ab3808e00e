//! A server for the tests of S3.
