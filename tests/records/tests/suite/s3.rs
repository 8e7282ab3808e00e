//! The common tests on S3, and those of its adapter.

mod connecting;
mod doctor;
mod requests;

tasklock_tests_records::shared_tests!(tasklock_tests_records::s3::Minio);
