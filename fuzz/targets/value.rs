//! The values that the core keeps in a store: for jobs, shards and deadlocks.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    tasklock_core::fuzz::job(text);
    tasklock_core::fuzz::ticks(text);
    tasklock_core::fuzz::shard_entry(text);
    tasklock_core::fuzz::deadlock_board(text);
    tasklock_core::fuzz::deadlock_edge(text);
});
