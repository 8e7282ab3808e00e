//! The records of Kubernetes, S3, MySQL and etcd, Leases, and the other replies of S3.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    tasklock_record::fuzz::record(bytes);
    tasklock_kubernetes::fuzz::lease(bytes);
    tasklock_s3::fuzz::lifecycle(bytes);
    tasklock_s3::fuzz::refusal(bytes);
    tasklock_s3::fuzz::server_name(&String::from_utf8_lossy(bytes));
});
