//! Frames and messages of gRPC, and the web pages of etcd.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    tasklock_etcd::fuzz::stream(bytes);
    tasklock_etcd::fuzz::web_page(bytes);
});
