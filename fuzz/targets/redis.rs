//! Replies and notifications of Redis, Sentinel and Cluster.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let text = &String::from_utf8_lossy(bytes);
    tasklock_redis::fuzz::reply(bytes);
    tasklock_redis::fuzz::vote(bytes);
    tasklock_redis::fuzz::cluster_slots(bytes);
    tasklock_redis::fuzz::sentinel(bytes);
    tasklock_redis::fuzz::layout(text);
    tasklock_redis::fuzz::notification(text);
    tasklock_redis::fuzz::info(text);
});
